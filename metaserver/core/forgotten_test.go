package core

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func TestForgottenInodeIsDeletedWithItsName(t *testing.T) {
	for name, c := range map[string]struct {
		version meta.ClusterVersion
		other   func(w *world, f meta.Ino) // what the session on stream 9 does first
		deleted bool
	}{
		"alone":            {meta.ClusterV5, func(*world, meta.Ino) {}, true},
		"older servers":    {meta.ClusterV4, func(*world, meta.Ino) {}, false},
		"pinned":           {meta.ClusterV5, func(w *world, f meta.Ino) { w.s.sessions.byID[w.ids[9]].pins.counts[f]++ }, false},
		"pins not known":   {meta.ClusterV5, func(w *world, _ meta.Ino) { w.s.sessions.byID[w.ids[9]].reclaimed = false }, false},
		"lookup under way": {meta.ClusterV5, func(w *world, _ meta.Ino) { w.op(9, 4, &meta.Lookup{Parent: 1, Name: "f"}) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			w, _, f := sole(t, "")
			w.step(VersionCommitted{Version: c.version})
			w.frame(9, &meta.Unpin{Pins: []meta.Pin{{Ino: f, Count: 1}}})
			w.frame(9, &meta.OpFrame{ID: 3, Acked: []meta.OpID{1, 2}, Op: &meta.StatFS{}})
			c.other(w, f)
			sent := []meta.LogRecord{{Now: 1, Op: &meta.Unlink{Parent: 1, Name: "f"}, Forgotten: f}}
			w.frame(1, &meta.Log{First: 1, Records: sent})
			if ack := take[*meta.LogAck](w, 1); ack.Refused || sent[0].Forgotten != f {
				t.Fatalf("%+v for %+v", ack, sent)
			}
			if _, err := state.Read(w.db.View(), 1, &meta.GetAttr{Ino: f}); errs.Is(err, errs.Stale) != c.deleted {
				t.Errorf("reading the inode: %v; want it deleted: %t", err, c.deleted)
			}
		})
	}
}
