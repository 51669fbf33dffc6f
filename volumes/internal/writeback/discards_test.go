package writeback

import (
	"slices"
	"testing"

	"agentdrive/internal/daemon/shmstore"
	"agentdrive/internal/rangeset"
)

func TestNextDaemonFindsPendingDiscards(t *testing.T) {
	journal, err := shmstore.Create(journalVersion, func(err error) { t.Error(err) })
	if err != nil {
		t.Fatal(err)
	}
	defer journal.Close()
	span := func(off, end uint64) rangeset.Range { return rangeset.Range{Off: off, End: end} }
	expect := func(want ...rangeset.Range) {
		t.Helper()
		next := discards{journal: journal}
		if err := next.load(); err != nil {
			t.Fatal(err)
		}
		if got := next.within(span(0, 100)); !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	}
	d := discards{journal: journal}
	d.add(span(0, 30))
	entries := d.startBatch()
	d.overwrite(span(10, 20))
	d.add(span(15, 50))
	expect(span(0, 10), span(15, 50))

	d.batch.Remove(span(0, 30))
	d.endBatch(entries)
	d.overwrite(span(5, 25)) // its entry reuses the first slot
	expect(span(25, 50))
}
