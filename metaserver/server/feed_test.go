package server

import (
	"context"
	"slices"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// A follower is told everything that happens after its first answer, by whoever
// does it, and waits while nothing does.
func TestFollow(t *testing.T) {
	w := newWorld(t)
	d := w.drive("demo")
	se := w.open(d)
	sub := se.do(&meta.Make{Parent: se.welcome.Root.Ino, Name: "sub", Mode: meta.ModeDir | 0o755}).(*meta.EntryResult).Attr.Ino
	next, err := w.mc.Follow(w.ctx, "demo", "/sub", true)
	if err != nil {
		t.Fatal(err)
	}
	se.file("outside")
	facts := must(readBy(w.srv.replicas.get(1).view, state.FindSession, se.welcome.Session)).Token
	author := "token/" + facts.ID.String()
	type answer struct {
		list []meta.Change
		err  error
	}
	got := make(chan answer)
	ask := func() {
		go func() {
			list, err := next(w.ctx)
			got <- answer{list, err}
		}()
	}
	ask() // before, while or after it happens: all the same
	ino := se.do(&meta.Make{Parent: sub, Name: "f", Mode: meta.ModeRegular | 0o644}).(*meta.EntryResult).Attr.Ino
	if a := <-got; a.err != nil || len(a.list) != 1 || a.list[0] != (meta.Change{Op: meta.Created, Path: "f", Author: author}) {
		t.Fatalf("%+v", a)
	}
	se.do(&meta.Write{Ino: ino, Extents: []meta.Extent{{Len: 1, Kind: meta.ExtentInline, Inline: []byte("x")}}})
	ask()
	if a := <-got; a.err != nil || len(a.list) != 1 || a.list[0] != (meta.Change{Op: meta.Written, Path: "f", Author: author}) {
		t.Fatalf("%+v", a)
	}
	ctx, cancel := context.WithCancel(w.ctx)
	cancel()
	if _, err := next(ctx); !errs.Is(err, errs.Canceled) {
		t.Errorf("canceled: %v", err)
	}
	for _, c := range []struct{ drive, path string }{{"none", "/"}, {"demo", "/none"}} {
		if _, err := w.mc.Follow(w.ctx, c.drive, c.path, true); !errs.Is(err, errs.NotExist) {
			t.Errorf("%v: %v", c, err)
		}
	}
}

func TestFeedWaitsForItsSubtree(t *testing.T) {
	g := newMemGroup(t)
	f, sub := &feed{group: g}, g.make(meta.RootIno, "sub", meta.ModeDir)
	call := meta.FeedCall{Drive: memDrive, Path: "/sub"}
	first := must(f.next(t.Context(), call)) // turns the feed on
	call.Root, call.Cursor = first.Root, first.Cursor
	g.waiting = []func(){func() { g.file("outside") }}
	idle := must(f.next(t.Context(), call))
	if len(idle.Changes) > 0 || idle.Cursor <= first.Cursor {
		t.Fatalf("after a change elsewhere: %+v, then %+v", first, idle)
	}
	g.waiting = []func(){func() { g.make(sub, "f", meta.ModeRegular) }, func() { t.Error("it waited on") }}
	if got := must(f.next(t.Context(), call)).Changes; !slices.Equal(got, []meta.Change{{Op: meta.Created, Path: "f", Author: new(meta.TokenFacts).Author()}}) {
		t.Errorf("%+v", got)
	}
}

func TestFeedChecksItsTokenAfterWaiting(t *testing.T) {
	g := newMemGroup(t)
	f, sub := &feed{group: g}, g.make(meta.RootIno, "sub", meta.ModeDir)
	claims := capability.Claims{ID: meta.TokenID{1}, Drive: memDrive, Group: 1, Path: "/sub", Mode: meta.ReadOnly, Issued: g.clock.Now().UnixNano()}
	call := &meta.FeedCall{Drive: memDrive, Path: "/sub", Token: must(capability.Sign(testKey, claims))}
	call.Cursor = must(f.nextWithToken(t.Context(), g.guard(), call)).Cursor
	call.Root = meta.RootIno
	_, err := f.nextWithToken(t.Context(), g.guard(), call)
	wantError(t, err, errs.Range, "another directory")

	call.Root = sub
	g.waiting = []func(){func() {
		g.commit(&state.Revoke{Drive: memDrive, Tokens: meta.Tokens{ID: claims.ID}})
		g.make(sub, "secret", meta.ModeRegular)
	}}
	_, err = f.nextWithToken(t.Context(), g.guard(), call)
	wantError(t, err, errs.Refused, "revoked")
}

func TestEventsNeedATokenForTheRoot(t *testing.T) {
	g := newMemGroup(t)
	sub, other := g.make(meta.RootIno, "sub", meta.ModeDir), g.make(meta.RootIno, "other", meta.ModeDir)
	claims := capability.Claims{ID: meta.TokenID{1}, Drive: memDrive, Group: 1, Path: "/sub", Mode: meta.ReadOnly, Issued: g.clock.Now().UnixNano()}
	token := must(capability.Sign(testKey, claims))
	check := func(root meta.Ino) error {
		return g.view(func(v kv.View) error {
			return checkObserver(v, g.guard(), &fsevents.Observer{Drive: memDrive, Root: root, Token: token})
		})
	}
	if err := check(sub); err != nil {
		t.Error(err)
	}
	for _, root := range []meta.Ino{meta.RootIno, other, other + 99} {
		wantError(t, check(root), errs.Refused, "not in the token's subtree")
	}
	g.commit(&state.Revoke{Drive: memDrive, Tokens: meta.Tokens{ID: claims.ID}})
	wantError(t, check(sub), errs.Refused, "revoked")
}
