package tree

import (
	"bytes"
	"testing"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// crowdedView shows maxSiblings other names before those of a directory.
type crowdedView struct {
	kv.View
	dir []byte
}

func (v crowdedView) Scan(lo, hi []byte, fn func(key, val []byte) bool) error {
	other, val := append(bytes.Clone(lo), "position-name"...), encode(&entry{Ino: 1 << 40, Type: meta.ModeRegular})
	for i := 0; i < maxSiblings && bytes.Equal(lo, v.dir); i++ {
		if !fn(other, val) {
			return nil
		}
	}
	return v.View.Scan(lo, hi, fn)
}

// The search for the name of a directory from before cluster version 3 can fail once it has more siblings.
func TestResumedPathFinderAgreesWithANewOne(t *testing.T) {
	tx, s, st := kv.NewMem().Begin(), Space{Drive: 1, Layer: 1}, Stamp{Index: 1, Version: meta.ClusterV2}
	if err := s.Init(tx, st, meta.ModeDir|0o755, 0, 0); err != nil {
		t.Fatal(err)
	}
	made, err := s.Apply(tx, st, &meta.Make{Parent: meta.RootIno, Name: "old", Mode: meta.ModeDir})
	if err != nil {
		t.Fatal(err)
	}
	op, resumed := &meta.Make{Parent: made.(*meta.EntryResult).Attr.Ino, Name: "f"}, NewPathFinder(tx, s, nil)
	if c, err := resumed.Before(op); err != nil || c.Path != "/old/f" {
		t.Fatal(c, err)
	}
	later := crowdedView{tx, key(prefixEntry, uint64(s.Layer), uint64(meta.RootIno))}
	resumed.Suspend()
	resumed.Resume(later)
	for name, f := range map[string]*PathFinder{"resumed": resumed, "new": NewPathFinder(later, s, nil)} {
		if c, err := f.Before(op); c != nil || err != nil {
			t.Errorf("the %s one finds %+v, %v", name, c, err)
		}
	}
}
