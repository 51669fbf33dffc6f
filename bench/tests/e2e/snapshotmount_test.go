package e2e

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/bench/cluster"
)

// mountCounting mounts a drive. Each call of requests returns the FUSE requests since the last, by kind.
// A request is counted after its reply, so it may show up in a later call.
func mountCounting(t *testing.T, c *cluster.Cluster, drive, name string) (dir string, requests func() map[string]int) {
	free, err := net.Listen("tcp", "127.0.0.1:0")
	noError(t, err)
	noError(t, free.Close())
	addr, seen := free.Addr().String(), map[string]int{}
	return c.Mount(drive, name, "--metrics", addr), func() map[string]int {
		_, text := scrape(t, "http://"+addr+"/metrics", "")
		added := map[string]int{}
		for line := range strings.Lines(text) {
			if rest, ok := strings.CutPrefix(line, `agentdrive_fuse_requests_total{op="`); ok {
				op, value, _ := strings.Cut(strings.TrimSpace(rest), `"} `)
				n, err := strconv.Atoi(value)
				noError(t, err)
				if n != seen[op] {
					added[op], seen[op] = n-seen[op], n
				}
			}
		}
		return added
	}
}

func TestSnapshotMount(t *testing.T) {
	cluster.Need(t)
	c := start(t, 1)
	live, text := c.Mount("demo", "live"), strings.Repeat("line\n", 4000)
	for i := range 40 {
		write(t, fmt.Sprintf("%s/d%d/file", live, i), text)
		noError(t, os.Symlink("file", fmt.Sprintf("%s/d%d/link", live, i)))
	}
	must(t, live, "cp", "/bin/true", "true")
	c.Do("drive", "snapshot", "demo", "s")
	must(t, live, "sh", "-c", "rm -r d*")
	dir, requests := mountCounting(t, c, "demo@s", "snapshot")
	readAll := func(t *testing.T, dir string) {
		got := must(t, dir, "sh", "-ec", `./true; for d in d*; do test ! -e $d/absent; done; grep -Rh line d*`)
		if got != strings.Repeat(text, 80) {
			t.Fatalf("read %d bytes", len(got))
		}
	}

	t.Run("warm reads stay in the kernel", func(t *testing.T) {
		readAll(t, dir)
		cold := requests()
		if cold["read"] == 0 || cold["open"]+cold["opendir"]+cold["flush"]+cold["release"]+cold["releasedir"] > 3 {
			t.Errorf("cold: %v", cold)
		}
		// The root's attributes expire, and the kernel may reclaim pages at any time.
		c.Eventually("a pass without requests", func() bool {
			readAll(t, dir)
			warm := requests()
			delete(warm, "statfs")
			return len(warm) == 0
		})
	})
	t.Run("read-only", func(t *testing.T) {
		if err := unix.Access(dir+"/d0/file", unix.W_OK); !errors.Is(err, unix.EROFS) {
			t.Error(err)
		}
	})
	t.Run("locks", func(t *testing.T) {
		first, second := openFor(t, dir+"/d0/file", os.O_RDONLY), openFor(t, dir+"/d0/file", os.O_RDONLY)
		lock := func(f *os.File) error { return unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB) }
		noError(t, lock(first))
		if err := lock(second); !errors.Is(err, unix.EWOULDBLOCK) {
			t.Errorf("second lock: %v", err)
		}
		noError(t, first.Close())
		c.Eventually("the lock ends with its file", func() bool { return lock(second) == nil })
	})
	endsAccess := func(t *testing.T, dir string, command ...string) {
		readAll(t, dir)
		file, parent := openFor(t, dir+"/d1/file", os.O_RDONLY), openFor(t, dir+"/d2", os.O_RDONLY)
		c.Do(command...)
		c.Eventually("cached files become unreadable", func() bool {
			_, readErr := file.ReadAt(make([]byte, 1), 0)
			_, linkErr := unix.Readlinkat(int(parent.Fd()), "link", make([]byte, 9))
			_, listErr := os.ReadDir(dir)
			mapped, _ := mappedText(int(file.Fd()))
			return readErr != nil && linkErr != nil && listErr != nil && mapped == 0
		})
	}
	t.Run("the command says read-only", func(t *testing.T) {
		again := c.Mount("demo@s", "again")
		c.Do("umount", again)
		wantText(t, "the output", c.Do("mount", "demo@s", again), "drive demo@s is mounted on "+again+" (read-only)\n")
		c.Do("umount", again)
	})
	t.Run("the token of a relative", func(t *testing.T) {
		c.Do("drive", "fork", "demo", "relative")
		token := tokenFile(t, c, "/")
		for _, name := range []string{"demo@s", "relative"} {
			wantFailure(t, c.Run("mount", name, "m/wrong", "--token-file", token), `the token is for "demo"`)
			wantFailure(t, c.Run("watch", name, "--token-file", token), `agentdrive: the token is for "demo"`)
		}
		c.Do("drive", "set", "demo", "--history", "1h")
		defer c.Do("drive", "set", "demo", "--history", "0")
		alias := c.Mount("any-name", "alias", "--token-file", token)
		for name, warns := range map[string]bool{"any-name": true, "demo": false} {
			c.Do("umount", alias)
			if r := c.Run("mount", name, alias, "--token-file", token); r.Code != 0 || strings.Contains(r.Stderr, "warning: the token is not for") != warns {
				t.Errorf("mounting as %s: %v", name, r)
			}
			if r := c.Run("drive", "log", name, "--token-file", token); r.Code != 0 || strings.Contains(r.Stderr, "warning: the token is not for") != warns {
				t.Errorf("the log as %s: %v", name, r)
			}
			if r := cluster.Exec(t.Context(), c.Root, time.Minute, nil, binary, "watch", name, "/missing", "--data", c.Data, "--token-file", token); strings.Contains(r.Stderr, "warning: the token is not for") != warns {
				t.Errorf("watching as %s: %v", name, r)
			}
		}
		c.Do("umount", alias)
	})
	t.Run("a rollback restores the root of a subtree mount", func(t *testing.T) {
		write(t, live+"/pub/file", "kept")
		sub := c.Mount("demo", "sub", "--token-file", tokenFile(t, c, "/pub"))
		c.Do("drive", "snapshot", "demo", "pub")
		check := func() {
			t.Helper()
			got := must(t, live, "sh", "-ec", `cat $0/file; touch $0/new; ls $0; rm pub/new`, sub)
			if got != "keptfile\nnew\n" {
				t.Fatalf("the mount shows %q", got)
			}
		}
		held, err := os.Open(live + "/pub") // keeps the first root as an orphan
		noError(t, err)
		defer held.Close()
		for _, removal := range []string{"rm -r pub", "rm -r pub", "rm -r pub; mkdir pub", "mv pub old; mkdir pub"} {
			must(t, live, "sh", "-ec", removal+"; ls $0 $0/file || true", sub)
			c.Do("drive", "rollback", "demo@pub")
			check()
		}
		pid := pidOf(t, c, sub)
		lock := lockOf(t, pid)
		noError(t, unix.Kill(pid, unix.SIGKILL))
		daemonOf(c, lock, pid)
		check()
		c.Do("umount", sub)
	})
	t.Run("revocation", func(t *testing.T) {
		token := t.TempDir() + "/token"
		noError(t, os.WriteFile(token, []byte(c.Do("token", "create", "demo@s", "--labels", "job=1")), 0o600))
		endsAccess(t, c.Mount("demo@s", "revoked", "--token-file", token), "token", "revoke", "demo", "--labels", "job=1")
	})
	t.Run("takeover and deletion", func(t *testing.T) {
		pid := pidOf(t, c, dir)
		lock := lockOf(t, pid)
		noError(t, unix.Kill(pid, unix.SIGKILL))
		daemonOf(c, lock, pid)
		endsAccess(t, dir, "drive", "delete", "demo@s", "--force")
	})
}
