package oci

import (
	"bytes"
	"encoding/json"
	"log/slog"
	"os"
	"reflect"
	"slices"
	"testing"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/internal/vminit"
	"agentdrive/fuseclient/mounter"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/internal/rpc"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/metaserver/servertest"
)

// guestDrives is a metadata server with one drive, and the mount daemon of a host.
type guestDrives struct {
	t      *testing.T
	key    *trust.Key
	server string
	client *metaclient.Client // without the key
	drive  meta.DriveInfo
	daemon *mounter.Client
}

func newGuestDrives(t *testing.T) *guestDrives {
	dir, err := os.MkdirTemp("", "guest") // short, for sockets
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	g := &guestDrives{t: t, key: trust.New(), server: "unix:" + dir + "/meta", daemon: &mounter.Client{Dir: dir}}
	servertest.Serve(t, rpc.TCP{}, g.server, [16]byte{1}, g.key)
	dial := func(key *trust.Key) *metaclient.Client {
		c, err := metaclient.New(metaclient.Config{Servers: []string{g.server}, Network: rpc.TCP{}, Key: key, Server: g.key.Public()})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return c
	}
	g.client = dial(nil)
	if err := dial(g.key).Leader(t.Context(), 0, meta.CallCreate, &meta.DriveCall{Name: "demo"}, &g.drive); err != nil {
		t.Fatal(err)
	}
	g.startDaemon()
	return g
}

func (g *guestDrives) startDaemon() {
	ready, ended := make(chan struct{}), make(chan error, 1)
	go func() {
		cfg := mounter.Config{Dir: g.daemon.Dir, Servers: []string{g.server}, Network: rpc.TCP{}, Key: g.key, Log: slog.New(slog.DiscardHandler)}
		ended <- mounter.Serve(g.t.Context(), cfg, func() { close(ready) })
	}()
	select {
	case <-ready:
		g.t.Cleanup(func() { <-ended })
	case err := <-ended:
		g.t.Fatal(err)
	}
}

// guest is a fakeVM that uses the drive.
type guest struct {
	*fakeVM
	*guestDrives
	t       *testing.T
	mounter *Mounter
	granted capability.Claims
}

func (g *guestDrives) boot(t *testing.T, m *machine) *guest {
	m.Hardware.MemoryMiB = 1
	f := newFakeVM(t, m)
	f.r.cfg.Key, f.r.cfg.Servers = g.key, []string{g.server}
	return &guest{
		fakeVM: f, guestDrives: g, t: t, mounter: &Mounter{Client: g.daemon, Runtime: f.r, Key: g.key, Log: f.r.cfg.Log},
		granted: capability.Claims{
			ID: meta.TokenID{1}, Drive: g.drive.ID, Group: g.drive.Group, Path: "/", Issued: time.Now().UnixNano(),
			Labels: map[string]string{meta.LabelBearer: fakeID},
		},
	}
}

// mount returns the token that the guest gets.
func (g *guest) mount(path string) string {
	token, err := capability.Sign(g.key, g.granted)
	g.check(err)
	g.check(g.mounter.Mount(g.t.Context(), mounter.Request{Token: token, Mount: mounter.Mount{Sandbox: fakeID, Path: path, Mode: meta.ReadOnly}}))
	return g.given()[0]
}

func (g *guest) given() []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.tokens
}

func (g *guest) takeOps() []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	ops := g.ops
	g.ops = nil
	return ops
}

func (g *guest) valid(token string) bool {
	g.t.Helper()
	claims, _, err := capability.Parse(token)
	g.check(err)
	_, err = g.client.FollowCall(g.t.Context(), meta.FeedCall{Group: claims.Group, Drive: claims.Drive, Path: claims.Path, Token: token})
	if !errs.Is(err, errs.Refused) && !errs.Is(err, errs.NotExist) { // the token is checked before the path
		g.check(err)
	}
	return !errs.Is(err, errs.Refused)
}

func (g *guest) awaitRevocation(token string) {
	g.t.Helper()
	for ctx := testContext(g.t); g.valid(token) || exists(g.r.tokens.file(fakeID)); {
		g.check(retry.Sleep(ctx, 5*time.Millisecond))
	}
}

func (g *guest) save() (header memoryHeader, err error) {
	var memory bytes.Buffer
	if _, err := g.r.Save(g.t.Context(), fakeID, &memory, false, func() error { return nil }); err != nil {
		return header, err
	}
	return header, json.Unmarshal(memory.Bytes(), &header)
}

func TestGuestTokens(t *testing.T) {
	drives := newGuestDrives(t)
	boot := func(t *testing.T) *guest {
		return drives.boot(t, &machine{Spec: node.Spec{ID: fakeID}, Generations: []string{t.Name()}, Ancestors: []string{"source"}})
	}

	t.Run("cover only their mount", func(t *testing.T) {
		g := boot(t)
		want := g.granted // with all that a revocation matches
		want.Path, want.Mode, want.Labels = "/a/b", meta.ReadOnly, map[string]string{meta.LabelBearer: fakeID, meta.LabelUntrusted: t.Name()}
		if got, _, err := capability.Parse(g.mount("/a/b")); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v, %v; want %+v", got, err, want)
		}
	})

	t.Run("are replaced when memory is saved", func(t *testing.T) {
		g := boot(t)
		g.mount("/a")
		saved := []string{g.mount("/a"), g.mount("/b")}
		g.takeOps()
		for range 2 {
			header, err := g.save()
			g.check(err)
			if ops := g.takeOps(); !slices.Equal(ops, []string{vminit.OpFreeze, vminit.OpTokens, vminit.OpThaw}) {
				t.Errorf("the guest was told %v", ops)
			}
			if !slices.Equal(header.Sandboxes, []string{"source", fakeID}) {
				t.Errorf("the memory is that of %v", header.Sandboxes)
			}
			fresh := g.given()
			if len(fresh) != 2 || !g.valid(fresh[0]) || !g.valid(fresh[1]) || slices.ContainsFunc(saved, g.valid) {
				t.Fatalf("want only two new tokens to be valid, of %d", len(fresh))
			}
			saved = fresh
		}
	})

	t.Run("stay valid if the guest does not take new ones", func(t *testing.T) {
		g := boot(t)
		old := g.mount("/")
		g.refused.Store(vminit.OpTokens)
		if _, err := g.save(); err == nil {
			t.Error("the memory was saved with valid tokens")
		}
		g.check(g.r.tokens.revoke(t.Context(), fakeID))
		if frozen, _ := g.r.Frozen(fakeID); frozen || !g.valid(old) {
			t.Fatal("the guest does not continue as before")
		}
		g.refused.Store("")
		if _, err := g.save(); err != nil || g.valid(old) {
			t.Errorf("the next save does not revoke them: %v", err)
		}
	})

	t.Run("of an earlier release last until the guest ends", func(t *testing.T) {
		g := drives.boot(t, new(machine))
		g.unknown.Store(vminit.OpTokens)
		token := g.mount("/")
		if _, err := g.save(); err != nil || !g.valid(token) {
			t.Fatalf("the guest has lost its drive: %v", err)
		}
		g.check(g.r.tokens.resume())
		g.check(g.process.Process.Kill())
		g.awaitRevocation(token)
	})

	t.Run("are revoked when the guest is killed", func(t *testing.T) {
		g := boot(t)
		g.check(g.r.tokens.resume())
		token := g.mount("/")
		g.check(g.process.Process.Kill())
		g.awaitRevocation(token)
	})

	t.Run("outlast hibernation, but not an end that no process saw", func(t *testing.T) {
		g := boot(t)
		token := g.mount("/")
		rec, err := g.r.read(fakeID)
		g.check(err)
		rec.VM.Saved, rec.PID = true, 0
		g.check(g.r.write(rec))
		g.check(g.r.tokens.revoke(t.Context(), fakeID))
		if !g.valid(token) {
			t.Fatal("a hibernated guest has lost its drive")
		}
		g.check(os.RemoveAll(g.r.path(fakeID)))
		g.check(g.r.tokens.resume())
		g.awaitRevocation(token)
	})
}

func TestGuestFlushesBeforeItsEnd(t *testing.T) {
	need.Time(t)
	drives := newGuestDrives(t)
	release := func(g *guest) error { return g.mounter.Release(t.Context(), fakeID, g.process.Process.Pid) }
	for name, c := range map[string]struct {
		machine machine
		want    []string
	}{
		"awake":                 {machine{}, []string{vminit.OpRelease, vminit.OpHalt}},
		"after a failed freeze": {machine{Frozen: true}, []string{vminit.OpThaw, vminit.OpRelease, vminit.OpHalt}},
		"paused":                {machine{Frozen: true, Paused: true}, nil},
	} {
		g := drives.boot(t, &c.machine)
		if err, ops := release(g), g.takeOps(); err != nil || !slices.Equal(ops, c.want) {
			t.Errorf("%s: the guest was told %v, want %v: %v", name, ops, c.want, err)
		}
	}

	g := drives.boot(t, new(machine))
	for _, op := range []string{vminit.OpHalt, vminit.OpRelease} {
		g.refused.Store(op)
		if release(g) == nil {
			t.Errorf("no error although %s fails", op)
		}
	}
	g.mounter.flushing.Store(fakeID, time.Now().Add(-flushPatience))
	if err := release(g); err != nil {
		t.Errorf("a guest can put off its end for ever: %v", err)
	}
}

func TestGuestsKeepTheirProxy(t *testing.T) {
	drives := newGuestDrives(t)
	g := drives.boot(t, new(machine))
	staysStopped := func(discard bool) bool {
		g.check(g.daemon.Stop(t.Context(), discard))
		stays, err := g.mounter.staysStopped(t.Context())
		g.check(err)
		return stays
	}
	if staysStopped(false) {
		t.Error("the mount daemon stays stopped while a guest needs it")
	}
	if !staysStopped(true) {
		t.Error("the mount daemon comes back after a forced stop")
	}
	if err, ops := g.mounter.Release(t.Context(), fakeID, 1), g.takeOps(); err != nil || ops != nil {
		t.Errorf("after a forced stop the guest was told %v: %v", ops, err)
	}
	drives.startDaemon()
	if g.daemon.Discarded() {
		t.Error("a forced stop still counts after the next start")
	}
}

func TestCallerHasItsAncestors(t *testing.T) {
	f := newFakeVM(t, &machine{Spec: node.Spec{Name: "copy"}, Ancestors: []string{"source"}})
	if got := callerIn(f.r.path(fakeID)); !reflect.DeepEqual(got, node.Caller{ID: fakeID, Name: "copy", Ancestors: []string{"source"}}) {
		t.Errorf("%#v", got)
	}
	if got := CallerOf(0); got.ID != "" {
		t.Errorf("the host's root is %#v", got)
	}
}
