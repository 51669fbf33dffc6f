package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"testing"

	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/errs"
)

var errRefused = errs.E("", errs.Unsupported, "cannot be taken over", nil)

func start(t *testing.T, link *keeper.Link, f Files) *Process {
	t.Helper()
	p, err := Lock(link, "test", func() (*lockfile.Lock, error) { return lockfile.Try(f.Lock) })
	if err != nil {
		t.Fatal(err)
	}
	err = p.Listen(f.Socket, Service{
		Handle:  func(_ context.Context, op string, _ json.RawMessage) (any, error) { return op, nil },
		Restart: func(context.Context, func() error) error { return errRefused },
	})
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func stop(t *testing.T, p *Process) {
	t.Helper()
	if err := errors.Join(p.StopListening(), p.Unlock()); err != nil {
		t.Fatal(err)
	}
}

func wantState(t *testing.T, f Files, wantLocked, wantServing bool) {
	t.Helper()
	_, locked, err := lockfile.Held(f.Lock)
	var reply string
	serving := ctl.Call(t.Context(), f.Socket, "echo", nil, &reply) == nil && reply == "echo"
	if err != nil || locked != wantLocked || serving != wantServing {
		t.Fatalf("%s: locked %v, serving %v, %v; want %v and %v", f.Lock, locked, serving, err, wantLocked, wantServing)
	}
}

func TestLockIsNeverFreeBetweenDaemons(t *testing.T) {
	link, f := new(keeper.Link), FilesAt(t.TempDir()+"/a.")
	stop(t, start(t, link, f))
	wantState(t, f, true, false)
	next := start(t, link, f)
	wantState(t, f, true, true)
	stop(t, next)
	link.Scope("test").Drop("")
	wantState(t, f, false, false)
}

func TestRefusedRestartLeavesDaemonServing(t *testing.T) {
	f := FilesAt(t.TempDir() + "/")
	defer stop(t, start(t, nil, f))
	if err := f.Restart(t.Context(), "/proc/self/exe"); !errs.Is(err, errs.Unsupported) {
		t.Errorf("restart: %v", err)
	}
	if err := f.Abandon(t.Context()); err != nil {
		t.Error(err)
	}
	wantState(t, f, true, true)
}

func TestMove(t *testing.T) {
	dir, link := t.TempDir(), new(keeper.Link)
	from, to := FilesAt(dir+"/a."), FilesAt(dir+"/b.")
	p := start(t, link, from)
	succeed := func() error { return nil }
	if err := p.Move(to, func() error { return errRefused }, succeed); !errors.Is(err, errRefused) {
		t.Fatal(err)
	}
	wantState(t, from, true, true)
	wantState(t, to, false, false)
	if err := p.Move(to, succeed, succeed); err != nil {
		t.Fatal(err)
	}
	wantState(t, from, false, false)
	wantState(t, to, true, true)
	stop(t, p)
	wantState(t, to, true, false) // the keeper has the new lock
	link.Scope("test").Drop("")
}
