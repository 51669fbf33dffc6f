package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/need"
)

// chaosWorkloads are scripts for one round of work each, with its number in $1.
// The first mount is the working directory, and $OTHER is the second.
var chaosWorkloads = map[string]string{
	"fio": `fio --name=fio --filename=fio.data --size=8m --bs=16k --rw=randwrite --rate=2m --fsync=32 --randseed=$1 \
		--verify=crc32c --verify_fatal=1 --verify_state_save=0 --output=/dev/null`,
	"git": `mkdir -p repo; cd repo; git init -q; git config gc.auto 0
		seq $1 20000 >file$(($1 % 20)); git add .; git commit -qm $1; cd $OTHER/repo
		test "$(git rev-list --count HEAD)" = $1; git fsck; git diff --quiet HEAD; sleep 1`,
	"sqlite": `sqlite3 rows.db "create table if not exists t(n, v); insert into t values($1, randomblob(50000))"
		test "$(sqlite3 $OTHER/rows.db 'select count(*) from t; pragma quick_check' | xargs)" = "$1 ok"; sleep 0.2`,
	// The other mount reads each file for the first time when it is old enough to be compressed.
	"text": `f=text$(($1 % 20)); [ $1 -le 20 ] || seq $(($1 - 20)) 100000 | cmp - $OTHER/$f; seq $1 100000 >$f; sync $f; sleep 1`,
	// It forks the drive under all that load, and then merges into the fork and rolls it back.
	"forks": `seq $1 50000 >numbers; ad drive snapshot demo s$1; ad drive fork demo@s$1 work$1; rm numbers; cd ..
		ad drive snapshot work$1 s; ad drive fork work$1 try$1; ad mount work$1 work; ad mount try$1 try
		seq 50001 90000 >>try/numbers; ad drive merge try$1; seq $1 90000 | cmp - work/numbers
		ad drive rollback work$1@s; seq $1 50000 | cmp - work/numbers; $PROGRAM umount work; remove work$1; remove demo@s$1
		seq $1 90000 | cmp - try/numbers; $PROGRAM umount try; remove try$1; sleep 2`,
}

// chaosFunctions precede each script.
// An unmount during an outage leaves its session, which keeps the drive busy (exit code 4) until it expires.
const chaosFunctions = `ad() { $PROGRAM "$@" $ADMIN --timeout 5m; }
	remove() { for try in $(seq 300); do ad drive delete $1 && return; [ $? = 4 ] || break; sleep 1; done; false; }; `

// chaosHost is an address in the test's own network namespace. It is not a loopback
// address, so that servers use TCP and TLS, as between hosts.
const chaosHost = "192.0.2.1"

// chaos injects one fault at a time into three metadata servers and four chunk
// servers, whose drive is erasure coded and compressed.
type chaos struct {
	*growing
	t       *testing.T
	random  *rand.Rand
	members map[string][]int // ids by role
	volumes chaosVolumes
	daemons map[string]int // process ids of the busy mounts
	lastID  int
	flipped int           // files with a damaged piece
	bad     int           // bad copies that fsck has found
	scale   time.Duration // of the faults' durations
	// newDisk prepares the parent of a server's directory.
	newDisk func(dir string)
}

func newChaos(t *testing.T, seed uint64, scale time.Duration, newDisk func(dir string)) *chaos {
	cluster.Need(t, "fio", "git", "sqlite3", "mkfs.ext4")
	need.Loop(t)
	lo, err := netlink.LinkByName("lo")
	address, parseErr := netlink.ParseAddr(chaosHost + "/32")
	if err = errors.Join(err, parseErr); err == nil {
		err = netlink.AddrReplace(lo, address)
	}
	if err != nil {
		t.Fatal(err)
	}
	c := &chaos{
		growing: newEmpty(t), t: t, random: rand.New(rand.NewPCG(seed, 0)), lastID: 4, scale: scale, newDisk: newDisk,
		members: map[string][]int{cluster.Meta: {1, 2, 3}, cluster.Chunk: {1, 2, 3, 4}},
	}
	for i, port := range c.ports {
		c.ports[i] = strings.Replace(port, "127.0.0.1", chaosHost, 1)
	}
	c.peers = c.members[cluster.Meta]
	c.each(func(role string, id int) { c.launch(role, id) })
	c.c.Eventually("all servers", func() bool { return strings.Count(c.c.Run(c.admin("server", "list")...).Stdout, " up ") == 7 })
	c.do("status", "--wait")
	c.do("cluster", "set", "--compress-after", "1s")
	c.do("status", "--wait")
	c.do("drive", "create", "demo")
	c.do("drive", "set", "demo", "--erasure", "2+2", "--cold-after", "3s")
	return c
}

func (c *chaos) each(fn func(role string, id int)) {
	for role, ids := range c.members {
		for _, id := range ids {
			fn(role, id)
		}
	}
}

func (c *chaos) disk(role string, id int) string {
	return filepath.Join(c.c.Root, fmt.Sprint(role, id))
}

func (c *chaos) launch(role string, id int, more ...string) {
	if err := os.Mkdir(c.disk(role, id), 0o755); err == nil {
		c.newDisk(c.disk(role, id))
	}
	name, args := fmt.Sprintf("%s-%d", role, id), c.serverArgs(role, id, more...)
	args[slices.Index(args, "--data")+1] += "/data"
	c.pids[name] = c.c.SpawnApart(name, args...)
}

func (c *chaos) restart(role string, id int) {
	if role == cluster.Meta {
		c.launch(role, id, "--join")
	} else {
		c.launch(role, id)
	}
}

func (c *chaos) pickOf(role string) int { return c.members[role][c.random.IntN(len(c.members[role]))] }

func (c *chaos) pick() (role string, id int) {
	role = []string{cluster.Meta, cluster.Chunk}[c.random.IntN(2)]
	id = c.pickOf(role)
	c.t.Logf("\t%s-%d", role, id)
	return role, id
}

func (c *chaos) pid(role string, id int) int { return c.pids[fmt.Sprintf("%s-%d", role, id)] }

func (c *chaos) signal(role string, id int, sig syscall.Signal) {
	if err := syscall.Kill(c.pid(role, id), sig); err != nil {
		c.t.Fatalf("%s-%d has exited: %v", role, id, err)
	}
	if sig == syscall.SIGKILL {
		c.c.Gone(c.pid(role, id))
	}
}

// endure lets a fault last for up to limit times the scale. The cluster must not look healthy.
func (c *chaos) endure(limit time.Duration) {
	time.Sleep(time.Duration(c.random.Int64N(int64(limit * c.scale))))
	if r := c.c.Run(c.admin("status")...); r.Code == 0 {
		c.t.Errorf("healthy during the fault: %v", r)
	}
}

func (c *chaos) kill() {
	role, id := c.pick()
	c.signal(role, id, syscall.SIGKILL)
	c.endure(2)
	c.restart(role, id)
}

func (c *chaos) pause() {
	role, id := c.pick()
	c.signal(role, id, syscall.SIGSTOP)
	c.endure(5)
	c.signal(role, id, syscall.SIGCONT)
}

func (c *chaos) partition() {
	heal := c.c.Cut(c.pid(c.pick()))
	c.endure(5)
	heal()
}

func (c *chaos) emptyDisk() {
	id := c.pickOf(cluster.Chunk)
	c.signal(cluster.Chunk, id, syscall.SIGKILL)
	must(c.t, "/", "rm", "-r", c.disk(cluster.Chunk, id)+"/data")
	c.restart(cluster.Chunk, id)
}

// flipBit damages a copy or a shard of a new file, which is then read.
func (c *chaos) flipBit() {
	n := 1<<16 - 1 - c.flipped
	name := filepath.Join(c.mount("b"), fmt.Sprint(n))
	write(c.t, name, string(numberedContent(n)))
	must(c.t, "/", "sync", name)
	c.flipped++
	servers, first := c.members[cluster.Chunk], c.random.IntN(4)
	if !slices.ContainsFunc(slices.Concat(servers[first:], servers[:first]), func(id int) bool {
		return damageIfStored(c.t, c.disk(cluster.Chunk, id)+"/data", numberedContent(n)[:64])
	}) {
		c.t.Fatal("no chunk server stores the file")
	}
	if err := checkNumbered(c.mount("idle"), n); err != nil {
		c.t.Error(err)
	}
}

func (c *chaos) mount(name string) string { return filepath.Join(c.c.Root, "m", name) }

// clientDisk is the data directory of the busy mounts.
func (c *chaos) clientDisk() string { return filepath.Join(c.c.Root, "clients") }

// work runs chaosWorkloads until the function that it returns is called.
func (c *chaos) work() (stop func()) {
	var stopped atomic.Bool
	var wg sync.WaitGroup
	for name, script := range chaosWorkloads {
		wg.Go(func() {
			round := 1
			for ; !stopped.Load(); round++ {
				env := append(slices.Clone(quiet), "OTHER="+c.mount("b"), "PROGRAM="+binary, "AGENTDRIVE_DATA="+c.c.Data,
					"ADMIN="+strings.Join(c.admin(), " "))
				if r := cluster.Exec(c.t.Context(), c.mount("a"), 10*time.Minute, env, "sh", "-ec",
					chaosFunctions+script, name, fmt.Sprint(round)); r.Code != 0 && c.t.Context().Err() == nil {
					c.t.Errorf("%s %s: %v", time.Now().UTC().Format("15:04:05.000"), name, r)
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

type chaosFault struct {
	name   string
	inject func()
}

// tierBytes is the part of `drive get --json` that says where blocks are.
type tierBytes struct {
	Replicated uint64 `json:"replicated_bytes"`
	Erasure    uint64 `json:"erasure_bytes"`
	S3         uint64 `json:"s3_bytes"`
}

func (g *growing) tiers() tierBytes {
	var drive struct{ Tiers tierBytes }
	if err := json.Unmarshal([]byte(g.do("drive", "get", "demo", "--json")), &drive); err != nil {
		g.t.Fatal(err)
	}
	return drive.Tiers
}

// slowly is do for a command that may take minutes.
func (g *growing) slowly(args ...string) string {
	g.t.Helper()
	r := cluster.Exec(g.t.Context(), g.c.Root, 6*time.Minute, []string{"AGENTDRIVE_DATA=" + g.c.Data}, append([]string{binary}, g.admin(args...)...)...)
	if r.Code != 0 {
		g.t.Fatal(r)
	}
	return r.Stdout
}

// run injects all faults in a random order, again and again until the duration is
// over. Applications must see no error and no wrong byte, and fsck only what it can repair.
func (c *chaos) run(faults []chaosFault, duration time.Duration) {
	t := c.t
	c.c.Mount("demo", "idle", c.admin()...)
	noError(t, os.Mkdir(c.clientDisk(), 0o755))
	c.newDisk(c.clientDisk())
	c.daemons = c.mountPair(c.clientDisk())
	stopVolumes := c.workOnVolumes()
	stopFiles, stopPrograms := keepBusy(t, c.mount("a"), c.mount("b")), c.work()
	c.c.Eventually("erasure-coded blocks", func() bool { return c.tiers().Erasure > 0 })
	for i, start := 0, time.Now(); (i < len(faults) || time.Since(start) < duration) && !t.Failed(); i++ {
		if i%len(faults) == 0 {
			c.random.Shuffle(len(faults), func(a, b int) { faults[a], faults[b] = faults[b], faults[a] })
		}
		t.Logf("%s %s", time.Now().UTC().Format(time.TimeOnly), faults[i%len(faults)].name)
		faults[i%len(faults)].inject()
		c.slowly("status", "--wait", "--timeout", "3m")
	}
	stopPrograms()
	stopVolumes()
	written := stopFiles()
	t.Logf("%d synced files; bytes in each form: %+v", written, c.tiers())
	fresh := c.c.Mount("demo", "fresh", c.admin()...)
	for n := range written {
		if err := checkNumbered(fresh, n); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"idle", "fresh"} {
		c.c.Do("umount", c.mount(name))
	}
	for name := range c.daemons {
		c.c.Do("umount", c.mount(name), "--data", c.clientDisk())
	}
	c.repair()
}

// repair runs `fsck --repair` on the healthy cluster. Only a flipped bit explains a bad copy.
func (c *chaos) repair(flags ...string) {
	c.slowly("status", "--wait", "--timeout", "3m")
	report := c.slowly(append([]string{"fsck", "--repair"}, flags...)...)
	c.t.Log(report)
	if c.bad += strings.Count(report, "bad-copy"); c.bad > c.flipped {
		c.t.Errorf("more bad copies than the %d flipped bits", c.flipped)
	}
	c.slowly("status", "--wait", "--timeout", "3m")
}

func TestChaosShort(t *testing.T) {
	c := newChaos(t, 1, 400*time.Millisecond, func(string) {})
	c.run([]chaosFault{
		{"kill", c.kill}, {"partition", c.partition}, {"empty disk", c.emptyDisk}, {"flipped bit", c.flipBit},
		{"crashed volume", c.crashVolume}, {"stolen volume", c.stealVolume},
	}, 0)
}
