package compactor

import (
	"testing"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

func TestUncountedQuotasAreCompleted(t *testing.T) {
	w := newTinyWorld(t, 0, 1)
	dir := w.apply(&meta.Make{Parent: meta.RootIno, Name: "a", Mode: meta.ModeDir}).(*meta.EntryResult).Attr.Ino
	w.inlineFile(dir, 100)
	w.submit(&state.SetDirQuota{SetQuota: state.SetQuota{Drive: 1, SetFiles: true, MaxFiles: 9}, Path: "/a"})
	w.inlineFile(dir, 20)
	w.submit(&state.InitFork{Drive: 2, Name: "fork", From: meta.Version{Drive: 1}})
	w.rounds(1)
	for _, s := range []tree.Space{space, {Drive: 2, Layer: 2}} {
		if got, err := s.DirQuota(w.tx, dir); err != nil || got != (meta.DirQuota{Path: "/a", Bytes: 120, Files: 2, MaxFiles: 9}) {
			t.Errorf("drive %d: %+v, %v", s.Drive, got, err)
		}
	}
}
