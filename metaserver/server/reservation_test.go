package server

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// agent is a session that takes leases, and so waits for a merge's reservation like a mount. It caches nothing.
type agent struct {
	*session
	mu      sync.Mutex // for sending
	replies chan *meta.Reply
	git     meta.Ino
}

func (w *world) agent(d meta.DriveInfo, dir string) *agent {
	a := &agent{session: &session{w: w, s: must(w.mc.OpenStream(w.ctx, testCluster, d.Group, ""))}, replies: make(chan *meta.Reply, 1)}
	w.t.Cleanup(a.s.Close)
	w.lastID++
	a.send(&meta.Open{
		Nonce: [16]byte{w.lastID}, Capability: meta.Capability{Drive: d.ID, Path: "/", Token: w.token(d)}, Client: meta.ClientInfo{Host: "test", Dir: dir}, Leases: true,
	})
	a.welcome = recv[*meta.Welcome](a.session)
	a.send(&meta.Reclaim{Last: true})
	go func() {
		defer close(a.replies)
		for frames, err := a.s.Recv(); err == nil; frames, err = a.s.Recv() {
			for _, f := range frames {
				switch f := f.(type) {
				case *meta.Reply:
					a.replies <- f
				case *meta.Recall:
					a.mu.Lock()
					_ = a.s.Send([][]byte{meta.EncodeFrame(nil, &meta.Ack{Recall: f.ID})})
					a.mu.Unlock()
				}
			}
		}
	}()
	return a
}

// do sends operations in one message, so no other request comes between them, and returns the inode of the last.
func (a *agent) do(ops ...meta.Op) (ino meta.Ino) {
	var frames [][]byte
	for _, op := range ops {
		a.lastOp++
		frames = append(frames, meta.EncodeFrame(nil, &meta.OpFrame{ID: a.lastOp, Op: op}))
	}
	a.mu.Lock()
	err := a.s.Send(frames)
	a.mu.Unlock()
	for i := 0; i < len(ops) && err == nil; i++ {
		var res meta.Result
		if res, err = (<-a.replies).Outcome.Unpack(); err == nil {
			if entry, ok := res.(*meta.EntryResult); ok {
				ino = entry.Attr.Ino
			}
		}
	}
	if err != nil {
		a.w.t.Error(err)
	}
	return ino
}

func (a *agent) create(name string) meta.Op {
	return &meta.Make{Parent: a.git, Name: name, Mode: meta.ModeRegular | 0o644}
}

func (a *agent) remove(name string) meta.Op { return &meta.Unlink{Parent: a.git, Name: name} }

// lockedRepository returns an agent that holds index.lock, and a merge of a fork that has changed the repository.
// With inherited, the fork was made under that lock, and has removed its copy.
func lockedRepository(t *testing.T, inherited bool) (*world, *agent, func(context.Context, meta.MergeSide) (*meta.MergeReply, error)) {
	w, d := upgradedWorld(t)
	a := w.agent(d, "/mnt/green")
	a.git = a.do(&meta.Make{Parent: meta.RootIno, Name: ".git", Mode: meta.ModeDir | 0o755})
	head := a.do(a.create("HEAD"))
	a.do(&meta.Write{Ino: head, Extents: []meta.Extent{{Len: 20, Kind: meta.ExtentInline, Inline: []byte("ref: refs/heads/main")}}})
	for _, name := range []string{"objects", "refs"} {
		a.do(&meta.Make{Parent: a.git, Name: name, Mode: meta.ModeDir | 0o755})
	}
	if inherited {
		a.do(a.create("index.lock"))
	}
	fork := must(w.srv.drives.fork(w.ctx, &meta.ForkCall{From: d.Name, Name: "fork"}))
	inFork := w.open(*fork)
	inFork.do(a.create("description"))
	if inherited {
		inFork.do(a.remove("index.lock"))
	} else {
		a.do(a.create("index.lock"))
	}
	merges := &mergeService{replicas: w.srv.replicas, snapshots: w.srv.snapshots}
	return w, a, func(ctx context.Context, prefer meta.MergeSide) (*meta.MergeReply, error) {
		return merges.merge(ctx, &meta.MergeCall{Group: 1, Drive: fork.ID, Prefer: prefer})
	}
}

func TestMergeRunsBesideEndlessCommits(t *testing.T) {
	w, a, merge := lockedRepository(t, false)
	merged, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		for held, next := "index.lock", "config.lock"; ; held, next = next, held {
			select {
			case <-merged:
				return
			default:
			}
			a.do(a.create("HEAD.lock")) // while it has another lock
			a.do(a.remove("HEAD.lock"))
			a.do(a.remove(held), a.create(next)) // the next command starts without a gap
		}
	}()
	reply, err := merge(w.ctx, "")
	close(merged)
	<-stopped
	if err != nil || !reply.Applied || reply.Added != 1 || reply.ConflictCount > 0 {
		t.Errorf("%+v, %v", reply, err)
	}
}

func TestMergeRemovesOnlyALockThatNobodyHolds(t *testing.T) {
	w, _, merge := lockedRepository(t, true)
	_, err := merge(nearDeadline{w.ctx}, "")
	wantError(t, err, errs.Busy, `"/.git/index.lock" is held by`)
	h := w.srv.replicas.get(1)
	for _, s := range must(read(h.view, state.Sessions)) {
		if err := h.endSession(w.ctx, s.ID); err != nil {
			t.Fatal(err)
		}
	}
	if reply, err := merge(w.ctx, ""); err != nil || !reply.Applied || reply.Removed != 1 {
		t.Errorf("%+v, %v", reply, err)
	}
}

func TestBusyMergeNamesTheHolder(t *testing.T) {
	w, a, merge := lockedRepository(t, false)
	for _, prefer := range []meta.MergeSide{"", meta.MergeTheirs} {
		_, err := merge(nearDeadline{w.ctx}, prefer)
		wantError(t, err, errs.Busy, "the drive is busy")
		wantError(t, err, errs.Busy, `"/.git/index.lock" is held by "token/`)
		wantError(t, err, errs.Busy, `:test:/mnt/green"`)
		if hint := errs.HintOf(err); strings.Contains(hint, "--") {
			t.Errorf("the hint is %q", hint)
		}
	}
	a.do(a.create("HEAD.lock")) // nothing is held back any more
}

// nearDeadline is a context whose caller is about to give up, however slow the machine is.
type nearDeadline struct{ context.Context }

func (nearDeadline) Deadline() (time.Time, bool) { return time.Now(), true }
