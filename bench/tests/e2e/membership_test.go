package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

// growing is a cluster of servers that are started one by one.
type growing struct {
	t     testing.TB
	c     *cluster.Cluster
	key   string
	ports []string
	pids  map[string]int
	peers []int // metadata servers to give to commands
}

// maxServers bounds the IDs of each role.
const maxServers = 100

// newEmpty creates the key of a cluster that has no servers yet.
func newEmpty(t testing.TB) *growing { return newEmptyWith(t, binary) }

func newEmptyWith(t testing.TB, program string) *growing {
	c := cluster.New(t, cluster.Options{Bin: program})
	g := &growing{t: t, c: c, key: filepath.Join(c.Root, "key"), ports: freePorts(t, 2*maxServers), pids: map[string]int{}, peers: []int{1}}
	c.Do("key", g.key)
	return g
}

// newGrowing starts one node with one copy, and creates the drive "demo".
func newGrowing(t *testing.T) *growing {
	g := newEmpty(t)
	g.start(cluster.Meta, 1, "--copies", "1")
	g.start(cluster.Chunk, 1)
	g.do("status", "--wait")
	g.do("drive", "create", "demo")
	return g
}

func (g *growing) address(role string, id int) string {
	if role == cluster.Chunk {
		id += maxServers
	}
	return g.ports[id-1]
}

func (g *growing) peerList() string {
	var list []string
	for _, id := range g.peers {
		list = append(list, g.address(cluster.Meta, id))
	}
	return strings.Join(list, ",")
}

// serverArgs has defaults for --data and --peers, which more may replace.
func (g *growing) serverArgs(role string, id int, more ...string) []string {
	args := append([]string{role, "--id", fmt.Sprint(id), "--listen", g.address(role, id), "--key", g.key}, more...)
	if !slices.Contains(more, "--data") {
		args = append(args, "--data", filepath.Join(g.c.Root, fmt.Sprint(role, id)))
	}
	if !slices.Contains(more, "--peers") {
		args = append(args, "--peers", g.peerList())
	}
	return args
}

func (g *growing) start(role string, id int, more ...string) {
	name := fmt.Sprintf("%s-%d", role, id)
	g.pids[name] = g.c.Spawn(name, g.serverArgs(role, id, more...)...)
}

func (g *growing) admin(args ...string) []string {
	return append(args, "--servers", g.peerList(), "--key", g.key)
}

func (g *growing) do(args ...string) string {
	g.t.Helper()
	return g.c.Do(g.admin(args...)...)
}

// add starts a metadata server and a chunk server for each ID.
func (g *growing) add(ids ...int) {
	g.t.Helper()
	for _, id := range ids {
		g.start(cluster.Meta, id, "--join")
		g.start(cluster.Chunk, id, "--rack", fmt.Sprint("rack", id%3))
	}
	g.c.Eventually("new servers", func() bool {
		list := g.do("server", "list")
		return !slices.ContainsFunc(ids, func(id int) bool { return strings.Count(list, fmt.Sprintf("server-%d ", id)) != 2 })
	})
	g.do("status", "--wait")
}

func (g *growing) refused(want string, args ...string) {
	g.t.Helper()
	if r := g.c.Run(args...); r.Code == 0 || !strings.Contains(r.Stderr, want) {
		g.t.Errorf("want a refusal with %q: %v", want, r)
	}
}

func numberedContent(n int) []byte {
	data := make([]byte, 100_000+n%7*30_000)
	rand.NewChaCha8([32]byte{byte(n), byte(n >> 8)}).Read(data)
	return data
}

func checkNumbered(dir string, n int) error {
	got, err := os.ReadFile(filepath.Join(dir, fmt.Sprint(n)))
	if err == nil && !bytes.Equal(got, numberedContent(n)) {
		err = fmt.Errorf("file %d has the wrong content", n)
	}
	return err
}

// keepBusy writes and syncs numbered files in one mount, and reads them in another.
// The function that it returns stops that, and returns their number.
func keepBusy(t *testing.T, writer, reader string) func() int {
	var written int
	var stopped atomic.Bool
	var wg sync.WaitGroup
	wg.Go(func() {
		for tick := time.Tick(100 * time.Millisecond); !stopped.Load(); written++ {
			<-tick
			f, err := os.Create(filepath.Join(writer, fmt.Sprint(written)))
			if err == nil {
				_, err = f.Write(numberedContent(written))
				err = errors.Join(err, f.Sync(), f.Close(), checkNumbered(reader, written/2))
			}
			if err != nil && t.Context().Err() == nil { // otherwise the test has failed, and is unmounting
				t.Errorf("application error: %v", err)
				return
			}
		}
	})
	stop := func() int { stopped.Store(true); wg.Wait(); return written }
	t.Cleanup(func() { stopped.Store(true) })
	return stop
}

// A single node gains two more under load, and the leading metadata server then leaves.
func TestServersJoinAndLeave(t *testing.T) {
	cluster.Need(t)
	g := newGrowing(t)
	c, spare := g.c, g.address(cluster.Meta, maxServers)
	writer, reader := c.Mount("demo", "writer", g.admin()...), c.Mount("demo", "reader", g.admin()...)
	stopWork := keepBusy(t, writer, reader)

	g.refused("not a majority", g.admin("server", "remove", "metaserver-1")...)
	g.refused("0 chunk servers would be left", g.admin("server", "remove", "chunkserver-1")...)
	g.refused("need 3 active chunk servers", g.admin("cluster", "set", "--copies", "3")...)
	twin := []string{"--id", "1", "--listen", spare, "--peers", g.address(cluster.Meta, 1), "--key", g.key, "--data"}
	g.refused("chunkserver-1 is already running", slices.Concat([]string{cluster.Chunk}, twin, []string{t.TempDir()})...)
	g.refused("already a member", slices.Concat([]string{cluster.Meta, "--join"}, twin, []string{t.TempDir()})...)

	g.add(2, 3)
	g.do("status", "--wait", "--for", "balanced")
	g.do("server", "lead", "metaserver-2")
	if list := g.do("server", "list"); !regexp.MustCompile(`metaserver-2 .* group 0, group 1`).MatchString(list) {
		t.Errorf("metaserver 2 does not lead:\n%s", list)
	}
	g.do("server", "remove", "metaserver-2")
	c.Gone(g.pids["metaserver-2"])
	for n := range stopWork() {
		if err := checkNumbered(reader, n); err != nil {
			t.Error(err)
		}
	}
	c.Do("umount", writer)
	c.Do("umount", reader)
}
