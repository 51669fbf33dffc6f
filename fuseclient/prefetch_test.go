package fuseclient_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/core"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

// modelTree is a tree of directories and what its files should hold.
type modelTree struct {
	t     *testing.T
	rng   *rand.Rand
	dirs  []meta.Ino
	files map[meta.Ino]map[string]string
}

const modelDirs, modelFiles = 40, 5

// newModelTree starts a cluster with a tree in /sub that no session holds.
func newModelTree(t *testing.T, version meta.ClusterVersion) (*testCluster, *modelTree) {
	c := newClusterAt(t, 1, 1, version)
	c.createDrive("demo", 0)
	c.addChunkServer(time.Now)
	maker := c.open("maker", "demo", "/sub")
	m := &modelTree{t: t, rng: rand.New(rand.NewPCG(1, 17)), files: map[meta.Ino]map[string]string{}}
	for i := range modelDirs {
		dir := maker.Root().Ino
		if i > 0 {
			dir = do[*meta.EntryResult](t, maker, &meta.Make{Parent: m.dirs[(i-1)/3], Name: fmt.Sprint("d", i), Mode: meta.ModeDir | 0o755}).Attr.Ino
		}
		m.dirs, m.files[dir] = append(m.dirs, dir), map[string]string{}
		for j := range modelFiles {
			m.rewrite(maker, dir, fmt.Sprint("f", j))
		}
	}
	if version >= meta.ClusterV2 {
		awaitFallocate(t, maker, m.lookup(maker, m.dirs[0], "f0").Ino)
	}
	if err := maker.Close(c.ctx()); err != nil {
		t.Fatal(err)
	}
	return c, m
}

func (m *modelTree) lookup(c *fuseclient.Client, dir meta.Ino, name string) meta.Attr {
	return do[*meta.EntryResult](m.t, c, &meta.Lookup{Parent: dir, Name: name}).Attr
}

// rewrite gives a file new content, inline or in a block.
func (m *modelTree) rewrite(c *fuseclient.Client, dir meta.Ino, name string) {
	var ino meta.Ino
	if _, exists := m.files[dir][name]; exists {
		ino = m.lookup(c, dir, name).Ino
		do[*meta.AttrResult](m.t, c, &meta.SetAttr{Ino: ino, Set: meta.SetSize})
	} else {
		ino = create(m.t, c, dir, name).Ino
	}
	text := strings.Repeat(fmt.Sprintf("%08x", m.rng.Uint32()), 1+m.rng.IntN(1500))
	do[*meta.AttrResult](m.t, c, core.WriteFile{Ino: ino, Data: []byte(text)})
	m.files[dir][name] = text
}

// change rewrites, creates or removes a random file.
func (m *modelTree) change(c *fuseclient.Client) {
	dir, name := m.dirs[m.rng.IntN(len(m.dirs))], fmt.Sprint("f", m.rng.IntN(modelFiles+1))
	if _, exists := m.files[dir][name]; !exists || m.rng.IntN(4) > 0 {
		m.rewrite(c, dir, name)
		return
	}
	do[*meta.AttrResult](m.t, c, &meta.Unlink{Parent: dir, Name: name})
	delete(m.files[dir], name)
}

// walk checks every directory for which enter returns true, as grep -r would read it.
func (m *modelTree) walk(c *fuseclient.Client, dir meta.Ino, enter func(meta.Ino) bool) {
	if !enter(dir) {
		return
	}
	got := map[string]string{}
	var subdirs []meta.Ino
	for cookie, end := uint64(0), false; !end; {
		page := do[*meta.DirResult](m.t, c, &meta.ReadDir{Dir: dir, Cookie: cookie, Limit: 100, Plus: true})
		for _, e := range page.Entries {
			cookie = e.Cookie
			if e.Attr.IsDir() {
				subdirs = append(subdirs, e.Attr.Ino)
			} else if got[e.Name] = read(m.t, c, e.Attr.Ino, 0, 1<<14); uint64(len(got[e.Name])) != e.Attr.Size {
				m.t.Fatalf("%s in %d is listed with %d bytes and has %d", e.Name, dir, e.Attr.Size, len(got[e.Name]))
			}
		}
		end = page.EOF
	}
	if !maps.Equal(got, m.files[dir]) {
		m.t.Fatalf("directory %d has %v, want %v, or stale content", dir, slices.Sorted(maps.Keys(got)), slices.Sorted(maps.Keys(m.files[dir])))
	}
	for _, sub := range subdirs {
		m.walk(c, sub, enter)
	}
}

func TestWalkSeesChangesAheadOfIt(t *testing.T) {
	need.Time(t)
	for _, version := range []meta.ClusterVersion{meta.ClusterV1, meta.ClusterV2, meta.ClusterV5} {
		t.Run(fmt.Sprint("version ", version), func(t *testing.T) {
			c, m := newModelTree(t, version)
			walker, other := c.open("walker", "demo", "/sub"), c.open("other", "demo", "/")
			m.walk(walker, m.dirs[0], func(meta.Ino) bool {
				m.change(other)
				m.change(walker)
				return true
			})
			m.walk(other, m.dirs[0], func(meta.Ino) bool { return true })
		})
	}
}

func TestWalkPrefetchesWithoutRecalling(t *testing.T) {
	c, m := newModelTree(t, meta.ClusterV5)
	writer, walker := c.open("writer", "demo", "/sub"), c.open("walker", "demo", "/sub")
	leaves := m.dirs[(modelDirs-1)/3:]
	busy := leaves[len(leaves)/2]
	m.rewrite(writer, busy, "f0")
	m.walk(walker, m.dirs[0], func(dir meta.Ino) bool { return !slices.Contains(leaves, dir) })
	// The walker has seen the entries of the inner directories only.
	seen := modelDirs + (modelDirs-len(leaves))*modelFiles
	waitFor(t, "the prefetches", func() bool { return walker.Stats().InFlight == 0 })
	if n := walker.Stats().ReadLeases; n <= seen+modelFiles {
		t.Errorf("%d leases for %d inodes seen: nothing was prefetched", n, seen)
	}
	if n := writer.Stats().Recalls; n != 0 {
		t.Errorf("the writer got %d recalls", n)
	}
	m.walk(walker, busy, func(meta.Ino) bool { return true })
}

func TestRandomLookupsPrefetchLittle(t *testing.T) {
	need.Time(t)
	const dirs, files, lookups = 100, 400, 1000
	c, m := newModelTree(t, meta.ClusterV5)
	maker := c.open("filler", "demo", "/large")
	for i := range dirs {
		dir := do[*meta.EntryResult](t, maker, &meta.Make{Parent: maker.Root().Ino, Name: fmt.Sprint(i), Mode: meta.ModeDir | 0o755}).Attr.Ino
		for j := range files {
			create(t, maker, dir, fmt.Sprint(j))
		}
	}
	if err := maker.Close(c.ctx()); err != nil {
		t.Fatal(err)
	}
	reader := c.open("reader", "demo", "/large")
	for range lookups {
		m.lookup(reader, m.lookup(reader, reader.Root().Ino, fmt.Sprint(m.rng.IntN(dirs))).Ino, fmt.Sprint(m.rng.IntN(files)))
	}
	// Beyond a start, the client may fetch 32 entries for each round trip that it has saved.
	stats := reader.Stats()
	saved := max(dirs+lookups-int(stats.Waits), 0)
	t.Logf("%d waits, %d leases", stats.Waits, stats.ReadLeases)
	if stats.ReadLeases > 12_000+32*saved {
		t.Errorf("%d lookups fetched %d of %d files, which saved %d round trips", lookups, stats.ReadLeases, dirs*files, saved)
	}

	before := reader.Stats().Waits
	for i := range dirs {
		dir := m.lookup(reader, reader.Root().Ino, fmt.Sprint(i)).Ino
		for j := range files {
			m.lookup(reader, dir, fmt.Sprint(j))
		}
	}
	if n := reader.Stats().Waits - before; n > dirs {
		t.Errorf("after random lookups, a walk of %d directories waits %d times", dirs, n)
	}
}

// The only mount of a drive reads and changes a tree that it did not create with few round trips,
// in whatever order. A second mount's visit costs it one more.
func TestOnlyMountHardlyWaits(t *testing.T) {
	c, m := newModelTree(t, meta.ClusterV5)
	agent := c.open("agent", "demo", "/sub")
	waitsOf := func(work func()) uint64 {
		before := agent.Stats().Waits
		work()
		return agent.Stats().Waits - before
	}
	readAll := func() { m.walk(agent, m.dirs[0], func(meta.Ino) bool { return true }) }
	if n := waitsOf(readAll); n > modelDirs {
		t.Errorf("reading %d files waits %d times", modelDirs*modelFiles, n)
	}
	if n := waitsOf(readAll); n > 0 {
		t.Errorf("reading them again waits %d times", n)
	}
	chmodAll := func(name string) func() {
		return func() {
			for _, dir := range m.dirs {
				do[*meta.AttrResult](t, agent, &meta.SetAttr{Ino: m.lookup(agent, dir, name).Ino, Set: meta.SetMode, Mode: 0o600})
			}
		}
	}
	if n := waitsOf(chmodAll("f0")); n != 1 {
		t.Errorf("changing a file in each of %d directories waits %d times, want once", modelDirs, n)
	}

	other := c.open("other", "demo", "/sub")
	if mode := m.lookup(other, m.dirs[modelDirs-1], "f0").Mode & 0o777; mode != 0o600 {
		t.Errorf("a second mount sees the mode %o", mode)
	}
	if err := other.Close(c.ctx()); err != nil {
		t.Fatal(err)
	}
	if n := waitsOf(chmodAll("f1")); n != 1 {
		t.Errorf("after the second mount has gone, the same waits %d times, want once", n)
	}
}

// pnpm's node_modules consists of hard links. A subtree mount cannot know whether a file's other names
// are inside its subtree, but removes them without waiting all the same.
func TestSubtreeMountRemovesHardLinksLocally(t *testing.T) {
	need.Time(t)
	c, m := newModelTree(t, meta.ClusterV5)
	agent := c.open("agent", "demo", "/sub")
	m.walk(agent, m.dirs[0], func(meta.Ino) bool { return true })
	for _, dir := range m.dirs {
		do[*meta.EntryResult](t, agent, &meta.Link{Parent: dir, Name: "link", Ino: m.lookup(agent, dir, "f0").Ino})
	}
	before := agent.Stats().Waits
	for _, dir := range m.dirs {
		do[*meta.AttrResult](t, agent, &meta.Unlink{Parent: dir, Name: "link"})
	}
	if n := agent.Stats().Waits - before; n > 1 {
		t.Errorf("removing %d links waits %d times", modelDirs, n)
	}
	for _, dir := range m.dirs {
		m.rewrite(agent, dir, "f0")
	}
	m.walk(c.open("other", "demo", "/sub"), m.dirs[0], func(meta.Ino) bool { return true })
	if s := agent.Stats(); s.Lost > 0 {
		t.Errorf("%+v", s)
	}
}

// Git stores an object by writing a temporary file, linking it to its name and removing the first name.
// All names of a file that the mount has created are inside its subtree, until another session uses the file.
func TestSubtreeMountLinksItsOwnFilesLocally(t *testing.T) {
	need.Time(t)
	c, m := newModelTree(t, meta.ClusterV5)
	agent, root := c.open("agent", "demo", "/sub"), m.dirs[0]
	m.walk(agent, root, func(dir meta.Ino) bool { return dir == root })
	m.rewrite(agent, root, "first")
	before := agent.Stats().Waits
	for i := range modelDirs {
		name := fmt.Sprint("object", i)
		m.rewrite(agent, root, "tmp")
		do[*meta.EntryResult](t, agent, &meta.Link{Parent: root, Name: name, Ino: m.lookup(agent, root, "tmp").Ino})
		do[*meta.AttrResult](t, agent, &meta.Unlink{Parent: root, Name: "tmp"})
		m.files[root][name] = m.files[root]["tmp"]
		delete(m.files[root], "tmp")
		m.rewrite(agent, root, name)
	}
	if n := agent.Stats().Waits - before; n > modelDirs/4 {
		t.Errorf("storing %d objects waits %d times", modelDirs, n)
	}

	whole, ino := c.open("whole", "demo", "/"), create(t, agent, root, "leaving").Ino
	m.lookup(whole, root, "leaving")
	do[*meta.EntryResult](t, whole, &meta.Link{Parent: meta.RootIno, Name: "outside", Ino: ino})
	do[*meta.AttrResult](t, agent, &meta.Unlink{Parent: root, Name: "leaving"})
	if _, err := agent.Exec(core.WriteFile{Ino: ino, Data: []byte("x")}); err == nil {
		t.Error("a file that has left the subtree was written")
	}
	m.walk(whole, root, func(meta.Ino) bool { return true })
	if s := agent.Stats(); s.Lost > 0 {
		t.Errorf("%+v", s)
	}
}
