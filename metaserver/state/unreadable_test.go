package state

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// newerRecord returns one record, by the order of reads, as a newer version wrote it.
type newerRecord struct {
	kv.Tx
	countdown int
}

func (r *newerRecord) Get(key []byte) ([]byte, bool, error) {
	val, ok, err := r.Tx.Get(key)
	if len(val) > 0 {
		if r.countdown--; r.countdown == 0 {
			val = []byte{200}
		}
	}
	return val, ok, err
}

func TestEveryUnreadableRecordFailsTheEntry(t *testing.T) {
	const session = 1<<12 | 1
	cmd := EncodeEntry(nil, &Entry{Items: []Item{
		{Internal: &InitDrive{Drive: 1, Name: "d"}},
		{Internal: &OpenSession{Open: meta.Open{Capability: meta.Capability{Drive: 1, Path: "/", Mode: meta.ReadWrite}}}},
		{Session: session, Epoch: 1, ID: 1, Op: &meta.Make{Parent: meta.RootIno, Name: "a", Mode: meta.ModeRegular}},
		{Session: session, Epoch: 1, First: 1, Records: []meta.LogRecord{{Op: &meta.Unlink{Parent: meta.RootIno, Name: "a"}}}},
		{Internal: &DropDrive{Drive: 1, Force: true}},
		{Internal: &Reclaim{Budget: 100}},
	}})
	for n := 1; ; n++ {
		tx := &newerRecord{kv.NewMem().Begin(), n}
		_, err := (&Machine{Group: 1}).ApplyChecked(tx, 1, 1, cmd)
		if tx.countdown > 0 {
			if err != nil || n < 15 {
				t.Fatalf("%d records were read: %v", n-1, err)
			}
			return
		}
		if !errs.Is(err, errs.Version) {
			t.Errorf("read %d: %v", n, err)
		}
	}
}
