package fuseclient_test

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"testing"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

func everywhere(meta.Ino) bool { return true }

// sharingHost returns a function that opens a drive in one daemon.
func (c *testCluster) sharingHost(cacheBytes int) func(drive string) *fuseclient.Client {
	link, err := fuseclient.NewLink(fuseclient.LinkConfig{
		Servers: c.servers(), Network: c.net.Host("host"), Key: testKey, Cache: int64(cacheBytes), SharedFiles: cacheBytes,
	})
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { link.Close() })
	return func(drive string) *fuseclient.Client {
		return c.openWith("host", drive, func(cfg *fuseclient.Config) { cfg.Link, cfg.Path = link, "/sub" })
	}
}

func (c *testCluster) forkDemo(number int) (name string) {
	name = fmt.Sprint("fork", number)
	if _, err := c.admin().Fork(c.ctx(), "demo", name); err != nil {
		c.t.Fatal(err)
	}
	return name
}

func (m *modelTree) fork(seed uint64) *modelTree {
	f := &modelTree{t: m.t, rng: rand.New(rand.NewPCG(seed, 2)), dirs: m.dirs, files: map[meta.Ino]map[string]string{}}
	for dir, files := range m.files {
		f.files[dir] = maps.Clone(files)
	}
	return f
}

func TestFurtherForkKeepsNoCopyOfSmallFiles(t *testing.T) {
	c, m := newModelTree(t, meta.ClusterV6)
	open := c.sharingHost(64 << 20)
	var held [2]core.Memory
	for i := range held {
		client := open(c.forkDemo(i))
		m.walk(client, m.dirs[0], everywhere)
		held[i], _ = client.Memory()
	}
	if held[1].Cache > held[0].Cache*6/10 {
		t.Errorf("the first fork holds %d bytes, and the second %d", held[0].Cache, held[1].Cache)
	}
}

// Every fork overwrites the same files once, so that their sizes and versions stay equal in all forks.
func TestForksOnOneHostSeeOnlyTheirOwnWrites(t *testing.T) {
	for _, cacheBytes := range []int{64 << 20, 100 << 10} {
		c, base := newModelTree(t, meta.ClusterV6)
		open := c.sharingHost(cacheBytes)
		for i := range 3 {
			name := c.forkDemo(i)
			m, local := base.fork(uint64(i)), open(name)
			writers := []*fuseclient.Client{local, c.open("other", name, "/sub")}
			m.walk(local, m.dirs[0], everywhere)
			for j, dir := range m.dirs {
				do[*meta.AttrResult](t, writers[j%2], core.WriteFile{Ino: m.lookup(writers[j%2], dir, "f1").Ino, Data: []byte(name)})
				m.files[dir]["f1"] = name + m.files[dir]["f1"][len(name):]
			}
			m.walk(local, m.dirs[0], everywhere)
			if err := local.Sync(c.ctx()); err != nil {
				t.Fatal(err)
			}
			m.walk(local, m.dirs[0], everywhere)
			m.walk(open(name), m.dirs[0], func(meta.Ino) bool {
				m.change(writers[m.rng.IntN(2)])
				return true
			})
		}
	}
}

func TestWritesWaitAtTheMemoryLimit(t *testing.T) {
	c, m := newModelTree(t, meta.ClusterV6)
	client, data := c.open("a", "demo", "/sub"), make([]byte, 100<<10)
	client.LimitMemory(core.Memory{Cache: math.MaxInt, Writes: 250 << 10})
	ino := create(t, client, m.dirs[0], "large").Ino
	for i := range 30 {
		do[*meta.AttrResult](t, client, core.WriteFile{Ino: ino, Off: uint64(i * len(data)), Data: data})
		if held, _ := client.Memory(); held.Writes > 250<<10 {
			t.Fatalf("%d bytes are buffered", held.Writes)
		}
	}
}
