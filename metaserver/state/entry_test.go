package state

import (
	"reflect"
	"testing"

	"agentdrive/metaserver/meta"
)

// Servers of release 0.6 read only version 4, and may be replicas until an operation needs cluster version 7.
func TestEntryHasTheOldestVersionThatFits(t *testing.T) {
	released := []Item{
		{Op: &meta.Unlink{Name: "a", If: meta.Condition{Ino: 2}}},
		{Records: []meta.LogRecord{{Op: &meta.Rmdir{Name: "b"}, Forgotten: 3}}},
	}
	for version, items := range map[uint8][]Item{
		4: released,
		7: append(released, Item{Op: &meta.Link{Name: "c", Replace: true}}),
	} {
		want := &Entry{Items: items}
		b := EncodeEntry(nil, want)
		if got, err := DecodeEntry(b); err != nil || b[0] != version || !reflect.DeepEqual(got, want) {
			t.Errorf("version %d, want %d: %+v, %v", b[0], version, got, err)
		}
	}
}
