package server

import (
	"context"
	"testing"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/testing/fakeclock"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// memGroup is a drive group without Raft and core: commands are applied at once to a state in
// memory. It has the drive memDrive, with one session.
type memGroup struct {
	t       *testing.T
	clock   *fakeclock.Fake
	store   *kv.Mem
	machine *state.Machine
	reads   int // keys that entries and views have read
	applied uint64
	session meta.SessionID
	epoch   uint64
	lastOp  meta.OpID

	confirm      func() error // called for each confirmation
	waiting      []func()     // poll calls one for each entry that it would wait for
	users        []core.FileUser
	beforeSubmit func(state.Internal) error
	recalled     []*state.Touched // by each merge
}

const memDrive meta.DriveID = 1

func newMemGroup(t *testing.T) *memGroup {
	g := &memGroup{t: t, clock: fakeclock.New(time.Now()), store: kv.NewMem(), machine: state.NewMachine(1), confirm: func() error { return nil }}
	g.commit(&state.RaiseVersion{Version: meta.MaxClusterVersion})
	g.commit(&state.InitDrive{Drive: memDrive, Name: "demo"})
	g.commit(&state.OpenSession{Open: meta.Open{Nonce: [16]byte{1}, Capability: meta.Capability{Drive: memDrive, Path: "/"}}})
	session := must(read(g.view, state.Sessions))[0]
	g.session, g.epoch = session.ID, session.Epoch
	return g
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func (g *memGroup) apply(it state.Item) (meta.Result, error) {
	tx := g.store.Begin()
	g.applied++
	entry := &state.Entry{Now: g.clock.Now().UnixNano() + int64(g.applied), Items: []state.Item{it}}
	out := must(g.machine.ApplyChecked(countedTx{tx, &g.reads}, g.applied, 1, state.EncodeEntry(nil, entry)))
	tx.Commit()
	return must(state.DecodeOutcomes(out)).List[0].Unpack()
}

func (g *memGroup) commit(op state.Internal) {
	g.t.Helper()
	if _, err := g.apply(state.Item{Internal: op}); err != nil {
		g.t.Fatalf("%T: %v", op, err)
	}
}

// do executes an operation of the session.
func (g *memGroup) do(op meta.Op) meta.Result {
	g.t.Helper()
	g.lastOp++
	res, err := g.apply(state.Item{Session: g.session, Epoch: g.epoch, ID: g.lastOp, Acked: []meta.OpID{g.lastOp - 1}, Op: op})
	if err != nil {
		g.t.Fatalf("%T: %v", op, err)
	}
	return res
}

func (g *memGroup) make(parent meta.Ino, name string, kind uint32) meta.Ino {
	g.t.Helper()
	return g.do(&meta.Make{Parent: parent, Name: name, Mode: kind | 0o755}).(*meta.EntryResult).Attr.Ino
}

func (g *memGroup) file(name string) meta.Ino {
	g.t.Helper()
	return g.make(meta.RootIno, name, meta.ModeRegular)
}

func (g *memGroup) has(name string) bool {
	_, err := read(g.view, func(v kv.View) (meta.Result, error) {
		return state.ReadIn(v, memDrive, 0, &meta.Lookup{Parent: meta.RootIno, Name: name})
	})
	return err == nil
}

func (g *memGroup) background() *background { return &background{ctx: g.t.Context(), clock: g.clock} }

func (g *memGroup) isLeading() bool      { return true }
func (g *memGroup) blocksConfined() bool { return must(read(g.view, state.BlocksConfined)) }
func (g *memGroup) leadingError() error  { return errs.E("", errs.NotLeader, "", nil) }

func (g *memGroup) confirmTerm(context.Context, uint64) error { return g.confirm() }

func (g *memGroup) view(fn func(kv.View) error) error { return fn(g.store.View()) }

func (g *memGroup) viewAt(fn func(kv.View, uint64) error) error {
	return fn(countedView{g.store.View(), &g.reads}, g.applied)
}

func (g *memGroup) poll(_ context.Context, look func() (bool, error)) error {
	for ; ; g.waiting = g.waiting[1:] {
		if done, err := look(); done || err != nil || len(g.waiting) == 0 {
			return err
		}
		g.waiting[0]()
	}
}

func (g *memGroup) submit(_ context.Context, op state.Internal) (meta.Result, error) {
	if g.beforeSubmit != nil {
		if err := g.beforeSubmit(op); err != nil {
			return nil, err
		}
	}
	return g.apply(state.Item{Internal: op})
}

func (g *memGroup) submitWith(ctx context.Context, ev core.Submit) (meta.Result, error) {
	g.recalled = append(g.recalled, ev.Only)
	if ev.First != nil {
		_, _ = g.submit(ctx, ev.First) // the core does not report its outcome either
	}
	return g.submit(ctx, ev.Op)
}

func (g *memGroup) findUsers(context.Context, core.FindUsers) ([]core.FileUser, error) {
	return g.users, nil
}
