package fuseclient_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/core"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

// openAsGuest opens a session without the cluster key, with a token as a guest gets it.
func (c *testCluster) openAsGuest(host string, d meta.DriveInfo, path string) *fuseclient.Client {
	c.t.Helper()
	token, err := capability.Sign(testKey, capability.Claims{Drive: d.ID, Group: d.Group, Path: path, Labels: map[string]string{meta.LabelUntrusted: "true"}})
	if err != nil {
		c.t.Fatal(err)
	}
	return c.openWith(host, d.Name, func(cfg *fuseclient.Config) { cfg.Key, cfg.Token, cfg.Path = nil, token, path })
}

func TestUntrustedToken(t *testing.T) {
	c := newCluster(t, 1, 1)
	d := c.createDrive("d", 1)
	c.addChunkServer(time.Now)
	a, b := c.openAsGuest("a", d, "/"), c.open("b", "d", "/")
	f, data := create(t, a, a.Root().Ino, "f"), strings.Repeat("block", 50_000)
	for range 3 { // the same data needs a new id, because its earlier block is freed
		do[*meta.AttrResult](t, a, core.WriteFile{Ino: f.Ino, Data: []byte(data)})
		for _, reader := range []*fuseclient.Client{a, b} {
			if read(t, reader, f.Ino, 0, uint32(len(data))) != data {
				t.Fatal("wrong data")
			}
		}
		do[*meta.AttrResult](t, a, &meta.SetAttr{Ino: f.Ino, Set: meta.SetSize})
	}
}

// Otherwise the leader would have to ask all other groups about each block.
func TestIDsOfATokensBlocksNameItsGroup(t *testing.T) {
	c := newCluster(t, 1, 2)
	drives := []meta.DriveInfo{c.createDrive("one", 1), c.createDrive("two", 2)}
	store := c.addChunkServer(time.Now)
	for _, d := range drives {
		token, err := capability.Sign(testKey, capability.Claims{Drive: d.ID, Group: d.Group, Path: "/"})
		if err != nil {
			t.Fatal(err)
		}
		plain := c.openWith("plain", d.Name, func(cfg *fuseclient.Config) { cfg.Key, cfg.Token = nil, token })
		for i, g := range []*fuseclient.Client{plain, c.openAsGuest("labeled", d, "/sub")} {
			do[*meta.EmptyResult](t, g, core.Fsync{Ino: writeNew(t, g, fmt.Sprint(i), strings.Repeat("block", 50_000))})
		}
	}
	blocks, err := store.List(c.ctx(), chunk.Grant{Cluster: clusterID, Rights: chunk.RightRead}, nil, chunk.BlockID{}, chunk.MaxPerCall)
	if err != nil || len(blocks) < 2*len(drives) {
		t.Fatalf("%d blocks, %v", len(blocks), err)
	}
	for _, b := range blocks {
		if b.ID.Group() != uint64(b.Owner.Group) {
			t.Errorf("block %s of group %d names group %d", b.ID, b.Owner.Group, b.ID.Group())
		}
	}
}

// Two guests work locally, and keep their leases and unsent changes when the leader restarts.
func TestGuestsWorkLocallyAcrossARestart(t *testing.T) {
	need.Time(t)
	const files = 300
	c := newCluster(t, 1, 1)
	d := c.createDrive("d", 1)
	c.addChunkServer(time.Now)
	guests := []*fuseclient.Client{c.openAsGuest("a", d, "/a"), c.openAsGuest("b", d, "/b")}
	for round := range 2 {
		for _, g := range guests {
			root, before := g.Root().Ino, g.Stats().Waits
			do[*meta.DirResult](t, g, &meta.ReadDir{Dir: root, Limit: 2 * files})
			for i := range files {
				writeNew(t, g, "new", fmt.Sprint(round))
				do[*meta.AttrResult](t, g, &meta.Rename{OldParent: root, OldName: "new", NewParent: root, NewName: fmt.Sprint(i)})
			}
			if waits := g.Stats().Waits - before; waits > files/10 {
				t.Errorf("round %d: %d calls waited for the servers %d times", round, 3*files, waits)
			}
		}
		c.stop(0)
		c.start(0)
		for _, g := range guests {
			do[*meta.EmptyResult](t, g, core.SyncAll{})
		}
	}
	reader := c.open("reader", "d", "/b")
	last := do[*meta.EntryResult](t, reader, &meta.Lookup{Parent: reader.Root().Ino, Name: fmt.Sprint(files - 1)})
	if got := read(t, reader, last.Attr.Ino, 0, 9); got != "1" || guests[0].Lost() != nil || guests[1].Lost() != nil {
		t.Errorf("read %q; lost: %v, %v", got, guests[0].Lost(), guests[1].Lost())
	}
}

// What a guest has buffered is kept when an operator sets or lowers a quota that it exceeds.
func TestGuestKeepsItsWritesUnderALoweredQuota(t *testing.T) {
	need.Time(t)
	for name, first := range map[string]uint64{"set": 0, "lowered": 1 << 30} {
		c := newCluster(t, 1, 1)
		d := c.createDrive("demo", 1)
		c.addChunkServer(time.Now)
		limit := func(bytes uint64) {
			if err := c.admin().Leader(c.ctx(), d.Group, meta.CallSetQuota, &meta.QuotaCall{Group: d.Group, Drive: d.ID, MaxBytes: &bytes}, new(meta.Empty)); err != nil {
				t.Fatal(err)
			}
		}
		limit(first)
		g := c.openAsGuest("guest", d, "/")
		f, size := create(t, g, g.Root().Ino, "f").Ino, uint64(0)
		for ; ; size += 64 << 10 {
			if size == 2<<20 {
				limit(1 << 10)
			}
			if _, err := g.Exec(core.WriteFile{Ino: f, Off: size, Data: make([]byte, 64<<10)}); errs.Is(err, errs.Quota) {
				break
			} else if err != nil || size > 1<<30 {
				t.Fatalf("%s: at %d: %v", name, size, err)
			}
		}
		do[*meta.EmptyResult](t, g, core.Fsync{Ino: f})
		if got := do[*meta.AttrResult](t, c.open("other", "demo", "/"), &meta.GetAttr{Ino: f}).Attr.Size; got != size || g.Lost() != nil {
			t.Errorf("%s: %d of %d bytes are kept: %v", name, got, size, g.Lost())
		}
	}
}
