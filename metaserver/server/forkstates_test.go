package server

import (
	"testing"

	"agentdrive/metaserver/meta"
)

func TestForkStateIncludesWhatAMountBuffers(t *testing.T) {
	w := newWorld(t)
	parent := w.drive("demo")
	fork := must(w.mc.Fork(w.ctx, "demo", "try"))
	want := func(state meta.ForkState) {
		t.Helper()
		states, err := w.mc.ForkStates(w.ctx, []meta.DriveInfo{parent, fork})
		if err != nil || len(states) != 1 || states[fork.ID] != state {
			t.Errorf("the states are %v, %v; want %s", states, err, state)
		}
	}
	mount := w.openLeased(fork)
	mount.op(1, &meta.Acquire{Wants: []meta.Grant{{Ino: 1, Kind: meta.LeaseRead}}})
	take[*meta.Reply](mount)
	want(meta.ForkUnchanged) // the mount answers no recall, so none was needed

	mount.send(&meta.Credit{Groups: 1})
	ino := meta.Ino(take[*meta.Credited](mount).FirstGroup << meta.SlotBits)
	mount.op(2, &meta.Acquire{Wants: []meta.Grant{{Ino: 1, Kind: meta.LeaseWrite}}})
	take[*meta.Reply](mount)
	want(meta.ForkUnknown)

	create := &meta.Make{Ino: ino, Parent: 1, Name: "x", Mode: meta.ModeRegular | 0o644, Excl: true}
	mount.send(&meta.Log{First: 1, Records: []meta.LogRecord{{Now: 1e18, Op: create}}})
	mount.send(&meta.Ack{Recall: take[*meta.Recall](mount).ID, LogSeq: 1})
	take[*meta.LogAck](mount)
	want(meta.ForkChanged) // whatever else the mount still holds
}
