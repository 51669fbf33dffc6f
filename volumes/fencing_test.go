package volumes

import (
	"bytes"
	"context"
	"encoding/hex"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunk/memstore"
	chunkserver "agentdrive/chunkserver/server"
	chunktest "agentdrive/chunkserver/servertest"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc/memnet"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/servertest"
)

// fixture is one volume in a cluster that runs in this process.
type fixture struct {
	*testing.T
	net   *memnet.Net
	key   *trust.Key
	admin *Catalog
	ref   Ref

	stores map[chunk.ServerID]chunk.Store
}

var clusterID = [16]byte{1}

func chunkHost(id chunk.ServerID) string { return fmt.Sprint("chunk", id) }

func newFixture(t *testing.T) *fixture {
	t.Parallel()
	f := startCluster(t, 1)
	f.create()
	return f
}

// startCluster does not create the volume.
func startCluster(t *testing.T, chunkServers chunk.ServerID) *fixture {
	f := &fixture{
		T: t, net: memnet.New(), key: trust.New(), ref: Ref{Workspace: "w", Name: "disk"},
		stores: map[chunk.ServerID]chunk.Store{},
	}
	servertest.Serve(t, f.net.Host("meta"), "meta:1", clusterID, f.key)
	f.admin = f.catalog("admin", Config{Key: f.key})
	for id := chunk.ServerID(1); id <= chunkServers; id++ {
		host := chunkHost(id)
		f.stores[id] = &tornStore{Store: memstore.New(clusterID)}
		chunktest.Serve(t, f.net.Host(host), host+":1", f.stores[id], chunkserver.Config{Cluster: clusterID, Key: f.key})
		join := &meta.RegisterCall{
			Cluster: hex.EncodeToString(clusterID[:]),
			Server:  meta.ServerInfo{ID: id, Address: host + ":1", Host: host},
		}
		f.check(f.admin.meta.Leader(t.Context(), 0, meta.CallRegister, join, new(meta.MapReply)))
	}
	return f
}

func (f *fixture) check(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *fixture) wantError(err error, kind errs.Kind, text string) {
	f.Helper()
	if !errs.Is(err, kind) || !strings.Contains(err.Error(), text) {
		f.Fatalf("got %v, want %v with %q", err, kind, text)
	}
}

func (f *fixture) create() {
	f.Helper()
	_, err := f.admin.Create(f.Context(), f.ref, Meta{}, Spec{Size: MinSize}, nil)
	f.check(err)
}

func (f *fixture) catalog(host string, cfg Config) *Catalog {
	cfg.Servers, cfg.Network, cfg.Log = []string{"meta:1"}, f.net.Host(host), slog.New(slog.DiscardHandler)
	c, err := NewCatalog(cfg)
	f.check(err)
	f.Cleanup(func() { c.Close() })
	return c
}

// tryOpen opens the volume, and closes the disk when the test ends.
func (f *fixture) tryOpen(c *Catalog, o OpenOptions) (*Disk, error) {
	d, err := c.Open(f.Context(), f.ref, o)
	if err == nil {
		f.Cleanup(func() { d.Close(context.Background()) })
	}
	return d, err
}

// open opens the volume from the host with the holder's name.
func (f *fixture) open(o OpenOptions) *Disk {
	f.Helper()
	d, err := f.tryOpen(f.catalog(o.Holder, Config{Key: f.key}), o)
	f.check(err)
	return d
}

// blockSize is too large for the Raft log, so the data goes to the chunk server.
const blockSize = 256 << 10

func block(fill byte) []byte { return bytes.Repeat([]byte{fill}, blockSize) }

func (f *fixture) store(d *Disk, fill byte) error {
	if err := d.Write(f.Context(), block(fill), 0); err != nil {
		return err
	}
	return d.Flush(f.Context())
}

func (f *fixture) wantContent(d *Disk, fill byte) {
	f.Helper()
	got := make([]byte, blockSize)
	f.check(d.Read(f.Context(), got, 0))
	if !bytes.Equal(got, block(fill)) {
		f.Fatalf("the disk holds %.8q, want %q", got, fill)
	}
}

// wantHolder takes "" for none.
func (f *fixture) wantHolder(want string) {
	f.Helper()
	v, err := f.admin.Get(f.Context(), f.ref)
	f.check(err)
	got := ""
	if v.Status.Holder != nil {
		got = v.Status.Holder.Name
	}
	if got != want {
		f.Fatalf("the holder is %q, want %q", got, want)
	}
}

// wantFenced checks that a disk can do nothing, and that closing it reports that.
func (f *fixture) wantFenced(d *Disk) {
	f.Helper()
	ctx := f.Context()
	if f.store(d, 'x') == nil {
		f.Fatal("a fenced disk has flushed a write")
	}
	for call, err := range map[string]error{
		"read":    d.Read(ctx, make([]byte, 512), 0),
		"write":   d.Write(ctx, make([]byte, 512), 0),
		"discard": d.Discard(ctx, 0, blockSize),
		"flush":   d.Flush(ctx),
		"report":  d.ReportResize(ctx, nil),
		"growth":  d.AwaitGrowth(ctx),
	} {
		if err == nil {
			f.Errorf("%s succeeded on a fenced disk", call)
		}
	}
	if d.Close(ctx) == nil {
		f.Error("a fenced disk was closed without an error")
	}
}

func TestStealFencesTheHolder(t *testing.T) {
	f := newFixture(t)
	old := f.open(OpenOptions{Holder: "a"})
	f.check(f.store(old, 'a'))
	_, err := f.tryOpen(f.admin, OpenOptions{Holder: "b"})
	f.wantError(err, errs.Busy, "already attached to a")

	thief := f.open(OpenOptions{Holder: "b", Steal: true})
	f.wantFenced(old)
	f.wantHolder("b")
	f.wantContent(thief, 'a')
	f.check(f.store(thief, 'b'))
}

// After a recovery, group 0 may have missed an attach.
func TestForgottenHolderExcludesOthers(t *testing.T) {
	f := newFixture(t)
	old := f.open(OpenOptions{Holder: "a"})
	f.check(f.store(old, 'a'))
	_, err := f.admin.modify(t.Context(), f.ref, func(v *Volume) error {
		v.Status.Holder = nil
		return nil
	})
	f.check(err)
	_, err = f.tryOpen(f.admin, OpenOptions{Holder: "b"})
	f.wantError(err, errs.Busy, "forgotten")

	thief := f.open(OpenOptions{Holder: "b", Steal: true})
	f.wantFenced(old)
	f.wantContent(thief, 'a')
}

// The old holder still reaches the chunk server, and learns of nothing until it returns.
func TestCachedWritesOfACutOffHolderAreDiscarded(t *testing.T) {
	f := newFixture(t)
	old := f.open(OpenOptions{Holder: "a"})
	f.check(f.store(old, 'a'))
	f.net.Partition("a", "meta")
	f.check(old.Write(t.Context(), block('x'), 0))
	flushed := make(chan error, 1)
	go func() { flushed <- old.Flush(t.Context()) }()

	thief := f.open(OpenOptions{Holder: "b", Steal: true})
	f.wantContent(thief, 'a')
	f.check(f.store(thief, 'b'))
	f.net.Heal("a", "meta")
	if <-flushed == nil {
		t.Error("the old holder's flush succeeded")
	}
	f.wantFenced(old)
	f.wantContent(thief, 'b')
}

func TestStealWithoutServersChangesNothing(t *testing.T) {
	f := newFixture(t)
	d := f.open(OpenOptions{Holder: "a"})
	f.net.Partition("b", "meta")
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	_, err := f.catalog("b", Config{Key: f.key}).Open(ctx, f.ref, OpenOptions{Holder: "b", Steal: true})
	if err == nil {
		t.Fatal("the volume was opened without the servers")
	}
	f.net.Heal("b", "meta")
	f.wantHolder("a")
	f.check(f.store(d, 'a'))
}

func TestOneOfManyOpenersCanWrite(t *testing.T) {
	for _, steal := range []bool{false, true} {
		t.Run(fmt.Sprint("steal=", steal), func(t *testing.T) {
			f := newFixture(t)
			disks := make([]*Disk, 6)
			var opening sync.WaitGroup
			for i := range disks {
				opening.Go(func() { disks[i], _ = f.tryOpen(f.admin, OpenOptions{Holder: fmt.Sprint(i), Steal: steal}) })
			}
			opening.Wait()
			var writers []string
			for i, d := range disks {
				if d != nil && f.store(d, byte(i)) == nil {
					writers = append(writers, fmt.Sprint(i))
				}
			}
			if len(writers) != 1 {
				t.Fatalf("these can write: %v", writers)
			}
			f.wantHolder(writers[0])
		})
	}
}

func TestForcedDeleteFencesTheHolder(t *testing.T) {
	f := newFixture(t)
	old := f.open(OpenOptions{Holder: "a"})
	_, err := f.admin.Delete(t.Context(), f.ref, false)
	f.wantError(err, errs.Busy, "already attached to a")
	f.check(f.store(old, 'a'))

	_, err = f.admin.Delete(t.Context(), f.ref, true)
	f.check(err)
	f.create()
	namesake := f.open(OpenOptions{Holder: "b"})
	f.wantFenced(old)
	f.wantHolder("b")
	f.wantContent(namesake, 0)
}

func TestReleasedTokenStaysRevoked(t *testing.T) {
	f := newFixture(t)
	o := OpenOptions{Holder: "a", Token: NewToken()}
	old := f.open(o)
	f.check(f.admin.Release(t.Context(), f.ref, NewToken()))
	f.wantHolder("a")

	for range 2 {
		f.check(f.admin.Release(t.Context(), f.ref, o.Token))
	}
	f.wantFenced(old)
	if _, err := f.tryOpen(f.admin, o); err == nil {
		t.Error("the volume was opened with a revoked token")
	}
	f.wantHolder("")
}

// The servers forget the ID of a released token, so its serial number alone must keep it out.
func TestReleaseRevokesTheSerialNumber(t *testing.T) {
	f := newFixture(t)
	for _, byHolder := range []bool{false, true} {
		o, releaser := OpenOptions{Holder: "a", Token: NewToken()}, f.admin
		token, err := f.admin.Delegate(t.Context(), f.ref, o)
		f.check(err)
		if byHolder {
			releaser = f.catalog("a", Config{Token: token})
		}
		f.check(releaser.Release(t.Context(), f.ref, o.Token))
		claims, _, err := capability.Parse(token)
		f.check(err)
		var reply meta.SerialReply
		f.check(f.admin.meta.Leader(t.Context(), claims.Group, meta.CallNextSerial, &meta.GroupDriveCall{Group: claims.Group, Drive: claims.Drive}, &reply))
		if !meta.IsSerial(claims.Issued) || reply.Next != claims.Issued+1 {
			t.Errorf("the token has number %d, and %d is the first valid one", claims.Issued, reply.Next)
		}
	}
}

// A daemon that was given a token starts only after another host has taken the volume.
func TestDelegateIsFencedBeforeItOpens(t *testing.T) {
	f := newFixture(t)
	o := OpenOptions{Holder: "a", Token: NewToken()}
	var token string
	for range 2 { // as after a lost reply
		var err error
		token, err = f.admin.Delegate(t.Context(), f.ref, o)
		f.check(err)
	}
	thief := OpenOptions{Holder: "b", Token: NewToken(), Steal: true}
	d := f.open(thief)

	late := f.catalog("a", Config{Token: token})
	o.Steal = true
	_, err := f.tryOpen(late, o)
	f.wantError(err, errs.Stale, "taken over by another holder")
	f.wantError(late.Release(t.Context(), f.ref, thief.Token), errs.Refused, "needs the cluster key")
	f.check(late.Release(t.Context(), f.ref, o.Token))
	f.wantHolder("b")
	f.check(f.store(d, 'b'))
}

func TestIOAfterADetachDoesNotReportATakeover(t *testing.T) {
	f := newFixture(t)
	disk := f.open(OpenOptions{Holder: "a"})
	f.check(disk.Close(t.Context()))
	f.wantError(disk.Write(t.Context(), block('x'), 0), errs.IO, "was detached")
}
