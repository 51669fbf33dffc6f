package e2e

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

// The random test makes each file change both in a drive and in a plain directory. It runs drive commands and
// faults in between, and imitates each command by copying plain directories. The two sides must always be equal.
// A seed decides all choices, but not the timing.
//
// To cover a new feature, add a row to a table:
//
//	randomActions  random_commands_test.go  commands
//	fileChanges    random_files_test.go     system calls; specialNames has the names
//	randomFaults   random_faults_test.go    faults
//	interruptions  random_programs_test.go  commands that strike while an upload or a database is at work

func TestRandomWork(t *testing.T) {
	cluster.Need(t, "sqlite3", "git")
	newRandomRun(t, cluster.New(t, randomCluster()), 3).run(randomActions, 1)
}

// randomAction is a few commands and file changes, after which the drive must equal its plain directory.
type randomAction struct {
	name string
	run  func(*randomRun, *randomDrive)
}

// randomRun is one seed on a cluster of its own.
type randomRun struct {
	*rand.Rand
	t      *testing.T
	c      *cluster.Cluster
	plain  string       // holds all plain directories
	drive  *randomDrive // of the next action
	serial int
	faults []randomFault // those that are still to come in this round
	spared bool          // no fault strikes now

	// The fixed seed has only a part of these.
	interruptions []interruption
	shortages     []shortage
}

// randomDrive is a drive with a history, and the plain directory that it must equal.
type randomDrive struct {
	name, plain string
	mounts      [2]string    // each is an actor of its own
	snapshots   []savedState // by name
	entries     []savedState // by the ID that was the newest in the log
	hadLosses   bool         // its mounts may have lost writes to a shortage
}

// savedState is a copy of a plain directory, with the name by which the drive knows that state.
type savedState struct{ name, plain string }

func randomCluster() cluster.Options { return cluster.Options{Bin: binary, Nodes: 3, Groups: 2} }

// newRandomRun starts the cluster c.
func newRandomRun(t *testing.T, c *cluster.Cluster, seed uint64) *randomRun {
	c.Up()
	c.WaitFor("healthy")
	r := &randomRun{Rand: rand.New(rand.NewPCG(seed, 0)), t: t, c: c, plain: t.TempDir()}
	r.interruptions = interruptions[:2]
	r.shortages = slices.Repeat([]shortage{(*randomRun).tightQuota}, 3) // each hits another write
	r.do("cluster", "set", "--compress-after", "1s")
	c.WaitFor("healthy")
	r.do("drive", "create", "first")
	r.drive = r.open("first", t.TempDir())
	for _, dir := range []string{r.drive.plain, r.drive.mounts[0]} { // whatever the seed writes, something compresses
		write(t, filepath.Join(dir, "text"), strings.Repeat("a line of text\n", 20000))
	}
	for _, zone := range zones {
		must(t, "", "mkdir", filepath.Join(r.drive.plain, zone), filepath.Join(r.drive.mounts[0], zone))
		r.turn(r.drive, 0, zone)
	}
	return r
}

// run runs each action and each fault once in each round, in a random order.
func (r *randomRun) run(actions []randomAction, rounds int) {
	for range rounds {
		r.faults = shuffled(r, randomFaults)
		for _, action := range shuffled(r, actions) {
			r.t.Log("===", action.name)
			action.run(r, r.drive)
			r.check(r.drive)
		}
		for len(r.faults) > 0 {
			r.work(r.drive)
			r.aimNextFault(r.drive, false)()
		}
	}
	awaitCompression(r.c)
	r.checkNewMount(r.drive.name, r.drive.plain)
	r.c.WaitFor("healthy")
	r.do("fsck")
}

// awaitCompression waits until the cluster stores a compressed block.
func awaitCompression(c *cluster.Cluster) {
	c.Eventually("compression", func() bool { return strings.Contains(c.Run("status").Stdout, "compression saves") })
}

func choose[T any](r *randomRun, list []T) T { return list[r.IntN(len(list))] }

func shuffled[T any](r *randomRun, list []T) []T {
	list = slices.Clone(list)
	r.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	return list
}

func (r *randomRun) newName(prefix string) string {
	r.serial++
	return fmt.Sprint(prefix, r.serial)
}

// do runs a command that must succeed.
func (r *randomRun) do(args ...string) string {
	r.t.Helper()
	r.t.Log(strings.Join(args, " "))
	return r.c.Do(args...)
}

// open mounts a new drive, which must equal the directory plain.
func (r *randomRun) open(name, plain string) *randomDrive {
	r.do("drive", "set", name, "--history", "1d")
	d := &randomDrive{name: name, plain: r.copyOf(plain)}
	for i := range d.mounts {
		d.mounts[i] = r.c.Mount(name, r.newName("mount"))
	}
	r.check(d)
	return d
}

func (r *randomRun) discard(d *randomDrive) {
	for _, dir := range d.mounts {
		if result := r.c.Run("umount", dir); result.Code != 0 && !(d.hadLosses && strings.Contains(result.Stderr, "lost")) {
			r.t.Fatal(result)
		}
	}
	r.do("drive", "delete", d.name)
}

func (r *randomRun) copyOf(plain string) string {
	to := filepath.Join(r.plain, r.newName("plain"))
	must(r.t, "", "cp", "-a", plain, to)
	return to
}

// expect checks that a command has replaced one path of a drive with that of a plain directory, and has changed nothing else.
func (r *randomRun) expect(d *randomDrive, path, from string) {
	r.t.Helper()
	noError(r.t, os.RemoveAll(filepath.Join(d.plain, path)))
	must(r.t, "", "cp", "-a", filepath.Join(from, path), filepath.Join(d.plain, path))
	r.check(d)
}

func (r *randomRun) check(d *randomDrive) {
	r.t.Helper()
	for _, dir := range d.mounts {
		wantEqualTrees(r.t, dir, d.plain)
	}
}

// checkNewMount reads a drive or a snapshot with empty caches.
func (r *randomRun) checkNewMount(version, plain string) {
	r.t.Helper()
	dir := r.c.Mount(version, r.newName("mount"))
	wantEqualTrees(r.t, dir, plain)
	r.do("umount", dir)
}
