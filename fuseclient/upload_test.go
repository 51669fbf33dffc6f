package fuseclient_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/journal"
	"agentdrive/internal/daemon/shmstore"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

// writeStream writes random data to a new file, from memory that it overwrites after each call.
func writeStream(t *testing.T, c *fuseclient.Client, size, step int) (meta.Ino, []byte) {
	t.Helper()
	ino, data := create(t, c, c.Root().Ino, fmt.Sprint(step)).Ino, make([]byte, size)
	rand.NewChaCha8([32]byte{}).Read(data)
	buf := make([]byte, step)
	for off := 0; off < size; off += step {
		do[*meta.AttrResult](t, c, core.WriteFile{Ino: ino, Off: uint64(off), Data: buf[:copy(buf, data[off:])], Borrowed: true})
		clear(buf)
	}
	return ino, data
}

func wantStream(t *testing.T, c *fuseclient.Client, ino meta.Ino, data []byte) {
	t.Helper()
	got := make([]byte, len(data)+1)
	if n, err := c.File(ino).Read(t.Context(), got, 0); err != nil || !bytes.Equal(got[:n], data) {
		t.Fatalf("the file differs: read %d of %d bytes, %v", n, len(data), err)
	}
}

func TestReadPlanOutlivesBuffer(t *testing.T) {
	c := newCluster(t, 1, 1)
	c.createDrive("d", 1)
	c.addChunkServer(c.clock.Now)
	for i, noLeases := range []bool{false, true} {
		a := c.openWith("a", "d", func(cfg *fuseclient.Config) { cfg.NoLeases = noLeases })
		ino, data := writeStream(t, a, 1<<20, 300_000+i)
		plan := do[*core.FilePlan](t, a, core.ReadFile{Ino: ino, Len: 1 << 20})
		do[*meta.EmptyResult](t, a, core.Fsync{Ino: ino})
		waitFor(t, "the buffers to be freed", func() bool { return a.Buffers() == 0 })
		got := make([]byte, len(data))
		if _, err := a.ReadData(nil, plan, got); err != nil || !bytes.Equal(got, data) {
			t.Fatal("the plan's data has changed", err)
		}
	}
}

// gatedListener accepts nothing until open is closed.
type gatedListener struct {
	net.Listener
	open chan struct{}
}

func (l gatedListener) Accept() (net.Conn, error) {
	<-l.open
	return l.Listener.Accept()
}

func TestLateCopyKeepsBuffer(t *testing.T) {
	c := newCluster(t, 1, 1)
	c.stop(0)
	c.dir, c.copies = t.TempDir(), 2
	c.start(0)
	c.createDrive("d", 1)
	gate := make(chan struct{})
	open := sync.OnceFunc(func() { close(gate) })
	defer open()
	c.addChunkServer(c.clock.Now)
	late := c.addChunkServerAs(2, c.clock.Now, func(ln net.Listener) net.Listener { return gatedListener{ln, gate} })
	a := newCrashing(c, false)
	ino, data := writeStream(t, a.Client, 2*chunk.MaxBlock, 1<<20)
	do[*meta.EmptyResult](t, a.Client, core.Fsync{Ino: ino})
	if a.Buffers() == 0 {
		t.Fatal("the late copies hold no buffer")
	}
	open()
	waitFor(t, "the late copies", func() bool { return a.Buffers() == 0 })
	if n := late.storedBytes.Load(); n != int64(len(data)) {
		t.Errorf("%d of %d late bytes have passed their checksums", n, len(data))
	}
}

// Before version 6 the journal has only the records that released daemons know.
func TestTakeOverOfStream(t *testing.T) {
	need.Time(t)
	const lastReleasedKind = 10
	for _, version := range []meta.ClusterVersion{meta.ClusterV5, meta.ClusterV6} {
		c := newClusterAt(t, 1, 1, version)
		c.createDrive("d", 1)
		server, a := c.addChunkServer(c.clock.Now), newCrashing(c, false)
		for _, step := range []int{10_000, 1_000_000} {
			server.fault.Store(errs.E("test", errs.Unavailable, "down", nil))
			recovery := time.AfterFunc(5*time.Second, func() { server.fault.Store(nil) }) // in case a write waits for it
			ino, data := writeStream(t, a.Client, chunk.MaxBlock+1_500_000, step)
			recovered := !recovery.Stop()
			a.Crash()
			store, err := a.held.Store("journal", journal.Version, c.log)
			if err != nil {
				t.Fatal(err)
			}
			hasNewKinds := false
			store.Scan(func(_ shmstore.Ref, kind shmstore.Kind, _ []byte) error {
				hasNewKinds = hasNewKinds || kind > lastReleasedKind
				return nil
			})
			store.Close()
			if !recovered && hasNewKinds != (version == meta.ClusterV6) {
				t.Errorf("version %d: new kinds of records: %v", version, hasNewKinds)
			}
			a.open()
			a.TakeOver([]core.KernelInode{{Ino: ino, Lookups: 1}})
			a.crash(core.KernelInode{Ino: ino, Lookups: 1})
			server.fault.Store(nil)
			wantStream(t, a.Client, ino, data)
		}
	}
}

func TestIdleClientFreesBuffers(t *testing.T) {
	need.Time(t)
	c := newCluster(t, 1, 1)
	c.createDrive("d", 1)
	c.addChunkServer(c.clock.Now)
	a := newCrashing(c, false)
	ino, data := writeStream(t, a.Client, 50<<20, 100_000)
	file, err := a.held.File("journal")
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	waitFor(t, "the journal to shrink", func() bool {
		info, err := file.Stat()
		return err == nil && info.Sys().(*syscall.Stat_t).Blocks*512 < 256<<10
	})
	wantStream(t, a.Client, ino, data)
}

// Uploads and copies write such files.
func TestUnnamedFileIsBuffered(t *testing.T) {
	c := newCluster(t, 1, 1)
	c.createDrive("d", 1)
	server := c.addChunkServer(c.clock.Now)
	for _, path := range []string{"/", "/sub"} {
		a, data := c.open("a", "d", path), bytes.Repeat([]byte("x"), 1<<20)
		create(t, a, a.RootIno(), "credit")
		f := a.File(do[*meta.EntryResult](t, a, &meta.Make{Parent: a.RootIno(), Mode: meta.ModeRegular | meta.MakeUnnamed | 0o600}).Attr.Ino)
		server.fault.Store(errs.E("test", errs.Unavailable, "down", nil))
		if err := f.Write(c.ctx(), data, 0); err != nil {
			t.Fatal("the write has waited for the chunk server:", err)
		}
		server.fault.Store(nil)
		do[*meta.EntryResult](t, a, &meta.Link{Ino: f.Ino(), Parent: a.RootIno(), Name: "f"})
		b := c.open("b", "d", path)
		wantStream(t, b, do[*meta.EntryResult](t, b, &meta.Lookup{Parent: b.RootIno(), Name: "f"}).Attr.Ino, data)
	}
}
