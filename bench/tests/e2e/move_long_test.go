//go:build long

package e2e

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/metaserver/meta"
)

var moveFiles = flag.Int("move.files", 10_000, "files in the drive of TestMovePause")

// The log has the longest call that a mount saw while its drive moved.
func TestMovePause(t *testing.T) {
	cluster.Need(t)
	c := cluster.Start(t, cluster.Options{Bin: binary, Nodes: 3, Groups: 2})
	c.Do("drive", "create", "demo")
	c.Do("umount", fillForMove(t, c, *moveFiles))
	load := new(moveLoad)
	defer load.stop()
	load.appendTo(t, filepath.Join(c.Mount("demo", "a"), "journal"))
	t.Logf("no move: longest append and fsync %v", load.longestAfter(c, 100))
	for range 2 {
		began := time.Now()
		out := c.Do("drive", "move", "demo", "--group", fmt.Sprint(3-groupsOf(c)["demo"]))
		t.Logf("%s; took %v; longest append and fsync %v", strings.TrimSpace(out), time.Since(began), load.longestAfter(c, 3))
	}
}

func fillForMove(t *testing.T, c *cluster.Cluster, files int) (mount string) {
	mount = c.Mount("demo", "filled")
	for i := range files {
		write(t, filepath.Join(mount, fmt.Sprint("many/", i/1000, "/", i)), fmt.Sprint(i))
	}
	return mount
}

// A drive and its fork move between groups while their mounts are busy, also when the command or
// any of the three leaders is killed.
func TestMoveMountedDrive(t *testing.T) {
	cluster.Need(t, "git")
	c := cluster.Start(t, cluster.Options{Bin: binary, Nodes: 3, Groups: 2})
	c.Do("drive", "create", "demo")
	c.Do("drive", "set", "demo", "--history", "1h")
	filled := fillForMove(t, c, 1000)
	old := bytes.Repeat([]byte("in blocks "), 300_000)
	write(t, filepath.Join(filled, "box/old"), string(old))
	c.Do("umount", filled)
	c.Do("drive", "snapshot", "demo", "before")
	c.Do("drive", "fork", "demo", "fork")
	token := filepath.Join(t.TempDir(), "token")
	write(t, token, c.Do("token", "create", "demo", "--path", "/box", "--labels", meta.LabelUntrusted+"=true"))
	a, b, box, fork := c.Mount("demo", "a"), c.Mount("demo", "b"), c.Mount("demo", "box", "--token-file", token), c.Mount("fork", "fork")
	must(t, a, "git", "clone", "-q", repository(t, 60), "repo")

	unlinked, err := os.Create(filepath.Join(a, "unlinked"))
	noError(t, err)
	defer unlinked.Close()
	_, err = unlinked.Write(old)
	noError(t, errors.Join(err, unlinked.Sync(), os.Remove(filepath.Join(b, "unlinked"))))
	held, other := openLock(t, a), openLock(t, b)
	noError(t, syscall.Flock(int(held.Fd()), syscall.LOCK_EX))

	load := new(moveLoad)
	defer load.stop()
	load.repeat(t, func(i int) error {
		repo := filepath.Join(a, "repo")
		return errors.Join(os.WriteFile(filepath.Join(repo, "count"), fmt.Append(nil, i), 0o644), try(repo, "git", "add", "."), try(repo, "git", "commit", "-qm", "next"))
	})
	for _, dirs := range [][2]string{{box, filepath.Join(b, "box")}, {fork, fork}} {
		load.repeat(t, func(i int) error { // one mount reads the blocks that another writes
			name, data := fmt.Sprint("block", i%8), bytes.Repeat(fmt.Append(nil, i, " "), 40_000)
			err := os.WriteFile(filepath.Join(dirs[0], name), data, 0o644)
			if got, readErr := os.ReadFile(filepath.Join(dirs[1], name)); err != nil || readErr != nil || !bytes.Equal(got, data) {
				return fmt.Errorf("%s has %d of %d bytes: %v, %v", name, len(got), len(data), err, readErr)
			}
			return nil
		})
	}
	load.appendTo(t, filepath.Join(a, "journal"))

	group := groupsOf(c)["demo"]
	move := func(event string, disturb func(command int)) {
		t.Helper()
		to := fmt.Sprint(3 - group)
		if disturb != nil {
			disturb(c.Spawn("move", "drive", "move", "demo", "--group", to))
		}
		var r cluster.Result
		c.Eventually("move", func() bool {
			if r = c.Run("drive", "move", "demo", "--group", to); r.Code != 0 {
				t.Logf("%s: %v", event, r)
			}
			return r.Code == 0 || disturb == nil
		})
		t.Logf("%s: %s; longest append and fsync %v", event, strings.TrimSpace(r.Stdout), load.longestAfter(c, 3))
		group = 3 - group
		if listed := groupsOf(c); listed["demo"] != group || listed["fork"] != group {
			t.Fatalf("%s: the drives are in the groups %v, want %d", event, listed, group)
		}
		if err := syscall.Flock(int(other.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != syscall.EWOULDBLOCK {
			t.Fatalf("%s: another mount asks for the lock: %v", event, err)
		}
	}
	began := time.Now()
	move("undisturbed", nil)
	took := time.Since(began)
	move("back", nil)
	// The sleep waits for nothing: it chooses the step at which a move is interrupted, and any must do.
	reachRandomStep := func() { time.Sleep(rand.N(took)) }
	move("command killed", func(command int) {
		reachRandomStep()
		_ = syscall.Kill(command, syscall.SIGKILL) // it may have ended
	})
	for _, victim := range []string{"source", "target", "group 0"} {
		leader := c.LeaderOf(map[string]uint32{"source": group, "target": 3 - group}[victim])
		move(victim+" killed", func(int) {
			reachRandomStep()
			c.Kill(leader) // `up` starts it again
		})
		c.WaitFor("healthy")
	}
	load.stop()

	got := make([]byte, len(old))
	if _, err := unlinked.ReadAt(got, 0); err != nil || !bytes.Equal(got, old) {
		t.Errorf("the open file without a name has changed: %v", err)
	}
	if lines := strings.Count(read(t, filepath.Join(b, "journal")), "line\n"); int64(lines) != load.appended.Load() {
		t.Errorf("the journal has %d of %d lines", lines, load.appended.Load())
	}
	c.Do("drive", "move", "demo", "--group", fmt.Sprint(3-group)) // the seventh move: the token names the other group
	must(t, filepath.Join(b, "repo"), "git", "fsck", "--full")
	for _, dir := range []string{c.Mount("demo", "again", "--token-file", token), c.Mount("demo@before", "before") + "/box", c.Mount("fork", "fork2") + "/box"} {
		if read(t, filepath.Join(dir, "old")) != string(old) {
			t.Errorf("%s/old has changed", dir)
		}
	}
	if log := c.Do("drive", "log", "demo", "/box/old"); !strings.Contains(log, "old") {
		t.Errorf("the history has lost a change: %s", log)
	}
	c.Do("drive", "merge", "fork")
	c.Do("fsck")
}

func openLock(t *testing.T, dir string) *os.File {
	f, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_CREATE|os.O_RDWR, 0o644)
	noError(t, err)
	t.Cleanup(func() { f.Close() })
	return f
}

func groupsOf(c *cluster.Cluster) map[string]uint32 {
	groups := map[string]uint32{}
	for _, d := range c.Status().Drives {
		groups[d.Name] = d.Group
	}
	return groups
}

// moveLoad is work that must see no error.
type moveLoad struct {
	stopped atomic.Bool
	workers sync.WaitGroup

	appended, longest atomic.Int64
}

func (l *moveLoad) appendTo(t *testing.T, path string) {
	f, err := os.Create(path)
	noError(t, err)
	t.Cleanup(func() { f.Close() })
	l.repeat(t, func(int) error {
		began := time.Now()
		_, err := f.WriteString("line\n")
		err = errors.Join(err, f.Sync())
		l.longest.Store(max(l.longest.Load(), int64(time.Since(began))))
		l.appended.Add(1)
		return err
	})
}

// longestAfter waits for more appends, and returns the longest since its last call.
func (l *moveLoad) longestAfter(c *cluster.Cluster, more int64) time.Duration {
	before := l.appended.Load()
	c.Eventually("more appends", func() bool { return l.appended.Load() >= before+more })
	return time.Duration(l.longest.Swap(0))
}

func (l *moveLoad) repeat(t *testing.T, step func(i int) error) {
	l.workers.Go(func() {
		for i := 0; !l.stopped.Load(); i++ {
			if err := step(i); err != nil {
				t.Error(err)
				return
			}
			time.Sleep(20 * time.Millisecond) // paces the load, which must not outrun the copy
		}
	})
}

func (l *moveLoad) stop() {
	l.stopped.Store(true)
	l.workers.Wait()
}
