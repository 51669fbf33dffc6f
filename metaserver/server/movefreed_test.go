package server

import (
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// beginDeletion lists a group's garbage as if its grace were over, and returns the rest of that pass.
func (w *movingWorld) beginDeletion(group uint32) (finish func()) {
	worker := must(w.srv.replicas.get(group).workerWithMap(w.ctx, true))
	env := *worker.Env // the group's other work keeps its grace
	env.FreeGrace, worker.Env = -time.Hour, &env
	deleter := maintenance.NewDeleter(worker)
	garbage := must(deleter.Next())
	return func() {
		w.t.Helper()
		if err := deleter.Delete(w.ctx, garbage); err != nil {
			w.t.Fatal(err)
		}
	}
}

func (w *movingWorld) deleteGarbage(groups ...uint32) {
	w.t.Helper()
	for _, group := range groups {
		w.beginDeletion(group)()
	}
}

func (w *movingWorld) mustMove(from, to uint32) {
	w.t.Helper()
	if err := w.moveFrom(from, to); err != nil {
		w.t.Fatal(err)
	}
}

// A chunk server ignores the deletions of a group that does not have the drive. So the group that has
// the drive in the end must still have the drive's freed blocks in its queue.
func TestMovesLeakNoFreedBlock(t *testing.T) {
	for name, moves := range map[string]func(w *movingWorld){
		"the target deletes before the drive arrives": func(w *movingWorld) {
			w.interrupt(state.MoveLeft)
			w.deleteGarbage(2)
			w.settle()
		},
		"the first group deletes while the drive returns": func(w *movingWorld) {
			w.mustMove(1, 2)
			w.interruptFrom(2, 1, state.MoveLeft)
			w.deleteGarbage(1)
			w.settle()
		},
		"a deletion spans the departure and the return": func(w *movingWorld) {
			finish := w.beginDeletion(1)
			w.mustMove(1, 2)
			w.interruptFrom(2, 1, state.MoveLeft)
			finish()
			w.settle()
		},
		"the drive returns and goes to a third group": func(w *movingWorld) {
			w.mustMove(1, 2)
			w.mustMove(2, 1)
			w.mustMove(1, 3)
		},
		"a move is undone and repeated": func(w *movingWorld) {
			w.interrupt(state.MoveFrozen)
			w.settle()
			w.mustMove(1, 2)
			w.mustMove(2, 3)
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newMovingWorldWithGroups(t, 3)
			if err := w.srv.upgrader.raise(w.ctx, w.srv.replicas.get(3)); err != nil {
				t.Fatal(err)
			}
			kept, freed := chunk.BlockID{1}.ForGroup(1), chunk.BlockID{2}.ForGroup(1)
			for i, id := range []chunk.BlockID{kept, freed} {
				w.g.store(id, "abc", 1, 2, 3)
				w.publish(id, 3*uint64(i))
			}
			w.g.do(&meta.SetAttr{Ino: w.g.ino, Set: meta.SetSize, Size: 3})
			w.call(1, meta.CallEndSession, &meta.EndSessionCall{Group: 1, Session: w.g.welcome.Session}, &meta.Empty{})
			w.pass(w.maintainer) // a later sweep would hide the leak
			moves(w)
			w.deleteGarbage(1, 2, 3)
			if w.has(freed) != "" || w.has(kept) != "123" {
				t.Errorf("the freed block is on the servers %q, and the live block on %q", w.has(freed), w.has(kept))
			}
			for group := uint32(1); group <= 3; group++ {
				if queue := must(read(w.srv.replicas.get(group).view, freedBlocks)); len(queue) > 0 {
					t.Errorf("group %d still has the freed blocks %v", group, queue)
				}
			}
			w.fsck(false)
		})
	}
}

func freedBlocks(v kv.View) ([]tree.FreedBlock, error) {
	return tree.FreedBlocks(v, tree.FreedKey{}, 1<<62, 100)
}
