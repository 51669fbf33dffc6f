package fuseclient_test

import (
	"bytes"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/core"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

// pausedClock holds up a chunk server, which reads its clock for each request, and so compaction.
type pausedClock struct{ mu sync.RWMutex }

func (c *pausedClock) now() time.Time {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return time.Now()
}

func (c *pausedClock) during(fn func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	fn()
}

// cacheMap fetches a file's extent map. A client drops its maps when it reconnects.
func cacheMap(t *testing.T, c *fuseclient.Client, ino meta.Ino) {
	do[*core.FilePlan](t, c, core.ReadFile{Ino: ino, Len: 1, Fresh: true})
}

// Data written at cluster version 1 is compacted after the upgrade, under a subtree
// mount that keeps its write lease and its extent maps.
func TestCompactionUnderAWriter(t *testing.T) {
	need.Time(t)
	const size, page = 1 << 20, 4096
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	c := newClusterAt(t, 1, 1, meta.ClusterV1)
	c.createDrive("demo", 0)
	var clock pausedClock
	store := c.addChunkServer(clock.now)
	a, ctx := c.open("a", "demo", "/sub"), c.ctx()
	source, want := rand.NewChaCha8([32]byte{}), make([]byte, size)
	source.Read(want)
	kept := bytes.Clone(want[:size/8])
	cold, hot := writeNew(t, a, "cold", string(want)), writeNew(t, a, "hot", string(want))
	do[*meta.EmptyResult](t, a, core.Fsync{Ino: cold})
	do[*meta.AttrResult](t, a, &meta.SetAttr{Ino: cold, Set: meta.SetSize, Size: uint64(len(kept))})
	do[*meta.EmptyResult](t, a, core.Fsync{Ino: cold})
	do[*meta.EmptyResult](t, a, core.Fsync{Ino: hot})
	planOf := func(ino meta.Ino) *core.FilePlan { return do[*core.FilePlan](t, a, core.ReadFile{Ino: ino, Len: size}) }
	before := planOf(cold)
	originals := []chunk.BlockID{before.Pieces[0].Block.ID, planOf(hot).Pieces[0].Block.ID}

	clock.during(func() {
		c.stop(0)
		c.maxVersion, c.compactEvery = meta.ClusterV2, 20*time.Millisecond
		c.start(0)
		cacheMap(t, a, cold)
		cacheMap(t, a, hot)
	})
	waitFor(t, "the deletion of the original blocks", func() bool {
		for range 8 { // the first page is never overwritten
			off := (1 + source.Uint64()%(size/page-1)) * page
			source.Read(want[off : off+page])
			do[*meta.AttrResult](t, a, core.WriteFile{Ino: hot, Off: off, Data: bytes.Clone(want[off : off+page])})
		}
		do[*meta.EmptyResult](t, a, core.Fsync{Ino: hot})
		has, err := store.Has(ctx, chunk.Grant{Cluster: clusterID, Rights: chunk.RightRead}, originals)
		check(err)
		return !has[0] && !has[1]
	})
	if !planOf(cold).Cached {
		t.Error("compaction took the lease")
	}
	verify := func(name string, want []byte) {
		f, err := a.RootFile(ctx, name)
		check(err)
		got := make([]byte, size)
		n, err := f.Read(ctx, got, 0)
		check(err)
		if !bytes.Equal(got[:n], want) {
			t.Errorf("%s has wrong content", name)
		}
	}
	verify("cold", kept)
	verify("hot", want)
	a = c.open("b", "demo", "/sub")
	verify("cold", kept)
	verify("hot", want)
	if got := planOf(cold).Attr; got != before.Attr {
		t.Errorf("attributes %+v, were %+v", got, before.Attr)
	}
}

func TestCompactionUnderASnapshotReader(t *testing.T) {
	c := newCluster(t, 1, 1)
	c.createDrive("demo", 0)
	var clock pausedClock
	store := c.addChunkServer(clock.now)
	a, ctx, want := c.open("a", "demo", "/"), c.ctx(), bytes.Repeat([]byte("kept"), 8<<10)
	ino := writeNew(t, a, "f", string(bytes.Repeat(want, 32)))
	do[*meta.EmptyResult](t, a, core.Fsync{Ino: ino})
	do[*meta.AttrResult](t, a, &meta.SetAttr{Ino: ino, Set: meta.SetSize, Size: uint64(len(want))})
	original := do[*core.FilePlan](t, a, core.ReadFile{Ino: ino, Len: 1}).Pieces[0].Block.ID
	if _, err := c.admin().CreateSnapshot(ctx, "demo", "s", ""); err != nil {
		t.Fatal(err)
	}
	snap := c.open("b", "demo@s", "/")

	clock.during(func() {
		c.stop(0)
		c.compactEvery = 20 * time.Millisecond
		c.start(0)
		cacheMap(t, snap, ino)
	})
	waitFor(t, "the deletion of the original block", func() bool {
		has, err := store.Has(ctx, chunk.Grant{Cluster: clusterID, Rights: chunk.RightRead}, []chunk.BlockID{original})
		return err == nil && !has[0]
	})
	got := make([]byte, len(want))
	if _, err := snap.ReadData(nil, do[*core.FilePlan](t, snap, core.ReadFile{Ino: ino, Len: 1}), got); !errs.Is(err, errs.NotExist) {
		t.Fatalf("a mount would not fetch the map again after %v", err)
	}
	fresh := do[*core.FilePlan](t, snap, core.ReadFile{Ino: ino, Len: uint32(len(got)), Fresh: true})
	if _, err := snap.ReadData(nil, fresh, got); err != nil || !bytes.Equal(got, want) {
		t.Errorf("wrong content: %v", err)
	}
}
