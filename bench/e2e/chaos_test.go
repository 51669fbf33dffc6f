//go:build long

package e2e

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

var (
	chaosDuration = flag.Duration("chaos.duration", 5*time.Minute, "how long TestChaos injects faults")
	chaosSeed     = flag.Uint64("chaos.seed", 1, "seed of the faults of TestChaos")
)

// chaosWorkloads are scripts for one round of work each, with its number in $1.
// The first mount is the working directory, and $OTHER is the second.
var chaosWorkloads = map[string]string{
	"fio": `fio --name=fio --filename=fio.data --size=8m --bs=16k --rw=randwrite --rate=2m --fsync=32 --randseed=$1 \
		--verify=crc32c --verify_fatal=1 --verify_state_save=0 --output=/dev/null`,
	"git": `git init -q repo; cd repo; seq $1 20000 >file$(($1 % 20)); git add .; git commit -qm $1
		test "$(git -C $OTHER/repo rev-list --count HEAD)" = $1; git -C $OTHER/repo fsck; sleep 1`,
	"sqlite": `sqlite3 rows.db "create table if not exists t(n, v); insert into t values($1, randomblob(50000))"
		test "$(sqlite3 $OTHER/rows.db 'select count(*) from t; pragma quick_check' | xargs)" = "$1 ok"; sleep 0.2`,
}

// chaos injects one fault at a time into a cluster of three nodes.
type chaos struct {
	*growing
	random  *rand.Rand
	members map[string][]int // ids by role
	lastID  int
	other   string // the second mount
}

func (c *chaos) pick() (role string, id int) {
	role = []string{cluster.Meta, cluster.Chunk}[c.random.IntN(2)]
	return role, c.members[role][c.random.IntN(3)]
}

func (c *chaos) signal(role string, id int, sig syscall.Signal) {
	pid := c.pids[fmt.Sprintf("%s-%d", role, id)]
	if err := syscall.Kill(pid, sig); err != nil {
		c.t.Fatalf("%s-%d has exited: %v", role, id, err)
	}
	if sig == syscall.SIGKILL {
		c.c.Gone(pid)
	}
}

func (c *chaos) restart(role string, id int) {
	if role == cluster.Meta {
		c.start(role, id, "--join")
	} else {
		c.start(role, id)
	}
}

// endure lets a fault last for up to limit. The cluster must not look healthy.
func (c *chaos) endure(limit time.Duration) {
	time.Sleep(time.Duration(c.random.Int64N(int64(limit))))
	if r := c.c.Run(c.admin("status")...); r.Code == 0 {
		c.t.Errorf("healthy during the fault: %v", r)
	}
}

func (c *chaos) kill() {
	role, id := c.pick()
	c.signal(role, id, syscall.SIGKILL)
	c.endure(10 * time.Second)
	c.restart(role, id)
}

func (c *chaos) pause() {
	role, id := c.pick()
	c.signal(role, id, syscall.SIGSTOP)
	c.endure(25 * time.Second)
	c.signal(role, id, syscall.SIGCONT)
}

func (c *chaos) outage() {
	for role, ids := range c.members {
		for _, id := range ids {
			c.signal(role, id, syscall.SIGKILL)
		}
	}
	c.endure(2 * time.Minute)
	for role, ids := range c.members {
		for _, id := range ids {
			c.restart(role, id)
		}
	}
}

func (c *chaos) chunkDir(id int) string {
	return filepath.Join(c.c.Root, fmt.Sprint(cluster.Chunk, id))
}

func (c *chaos) emptyDisk() {
	id := c.members[cluster.Chunk][c.random.IntN(3)]
	c.signal(cluster.Chunk, id, syscall.SIGKILL)
	must(c.t, "/", "rm", "-r", c.chunkDir(id))
	c.restart(cluster.Chunk, id)
}

// flipBit damages one copy of a new file, which is then read.
func (c *chaos) flipBit() {
	id, n := c.members[cluster.Chunk][c.random.IntN(3)], 1<<15+c.random.IntN(1<<15)
	name := filepath.Join(c.other, fmt.Sprint(n))
	write(c.t, name, string(numberedContent(n)))
	must(c.t, "/", "sync", name)
	c.do("status", "--wait")
	damageStored(c.t, c.chunkDir(id), numberedContent(n)[:64])
	if err := checkNumbered(c.idleMount(), n); err != nil {
		c.t.Error(err)
	}
}

func (c *chaos) idleMount() string { return filepath.Join(c.c.Root, "m", "idle") }

// replace adds a server and removes another, which is dead half of the time.
func (c *chaos) replace() {
	role, old := c.pick()
	if c.random.IntN(2) == 0 {
		c.signal(role, old, syscall.SIGKILL)
	}
	c.lastID++
	c.members[role] = append(slices.DeleteFunc(c.members[role], func(id int) bool { return id == old }), c.lastID)
	c.peers = c.members[cluster.Meta]
	c.restart(role, c.lastID)
	c.c.Eventually("the new server", func() bool {
		return regexp.MustCompile(fmt.Sprintf(`%s-%d +up +active`, role, c.lastID)).MatchString(c.c.Run(c.admin("server", "list")...).Stdout)
	})
	c.do("server", "remove", fmt.Sprintf("%s-%d", role, old))
	c.c.Gone(c.pids[fmt.Sprintf("%s-%d", role, old)])
}

// work runs chaosWorkloads until the function that it returns is called.
func (c *chaos) work(dir string) (stop func()) {
	var stopped atomic.Bool
	var wg sync.WaitGroup
	for name, script := range chaosWorkloads {
		wg.Go(func() {
			round := 1
			for ; !stopped.Load(); round++ {
				env := append(slices.Clone(quiet), "OTHER="+c.other)
				if r := cluster.Exec(c.t.Context(), dir, 10*time.Minute, env, "sh", "-ec", script, name, fmt.Sprint(round)); r.Code != 0 && c.t.Context().Err() == nil {
					c.t.Errorf("%s: %v", name, r)
					return
				} else if r.Code != 0 {
					return
				}
			}
			c.t.Logf("%s: %d rounds", name, round-1)
		})
	}
	c.t.Cleanup(wg.Wait)
	return func() { stopped.Store(true); wg.Wait() }
}

// Applications see no error and no wrong byte through seeded faults, and fsck finds
// nothing afterwards.
func TestChaos(t *testing.T) {
	fit(t, "fio", "git", "sqlite3")
	c := &chaos{
		growing: newGrowing(t), random: rand.New(rand.NewPCG(*chaosSeed, 0)), lastID: 3,
		members: map[string][]int{cluster.Meta: {1, 2, 3}, cluster.Chunk: {1, 2, 3}},
	}
	c.add(2, 3)
	c.peers = c.members[cluster.Meta]
	c.do("cluster", "set", "--copies", "3")
	c.do("status", "--wait")
	c.c.Mount("demo", "idle", c.admin()...)
	dir := c.c.Mount("demo", "a", c.admin()...)
	c.other = c.c.Mount("demo", "b", c.admin()...)
	stopFiles, stopPrograms := keepBusy(t, dir, c.other), c.work(dir)

	faults := map[string]func(){
		"kill": c.kill, "pause": c.pause, "outage": c.outage, "empty disk": c.emptyDisk, "flipped bit": c.flipBit, "replace": c.replace,
	}
	deck := strings.Split("kill,kill,pause,pause,outage,empty disk,flipped bit,replace,replace", ",")
	for i, start := 0, time.Now(); time.Since(start) < *chaosDuration && !t.Failed(); i++ {
		if i%len(deck) == 0 {
			c.random.Shuffle(len(deck), func(a, b int) { deck[a], deck[b] = deck[b], deck[a] })
		}
		t.Logf("%s %s", time.Now().Format(time.TimeOnly), deck[i%len(deck)])
		faults[deck[i%len(deck)]]()
		c.do("status", "--wait", "--timeout", "80s")
	}
	stopPrograms()
	for n := range stopFiles() {
		if err := checkNumbered(c.idleMount(), n); err != nil {
			t.Error(err)
		}
	}
	for _, name := range []string{"idle", "a", "b"} {
		c.c.Do("umount", filepath.Join(c.c.Root, "m", name))
	}
	c.c.Run(c.admin("fsck", "--repair")...) // flipped bits that the scrub has not reached
	c.do("status", "--wait")
	t.Log(c.do("fsck"))
}
