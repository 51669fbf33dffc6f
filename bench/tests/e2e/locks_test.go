package e2e

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/bench/cluster"
)

// listLocks checks that commands name the holders and waiters of locks, wherever these were granted.
// a is the only mount of the drive "demo".
func listLocks(t *testing.T, c *cluster.Cluster, a string) {
	cluster.Need(t, "sqlite3", "flock")
	host, err := os.Hostname()
	noError(t, err)
	shows := func(want string, command ...string) {
		t.Helper()
		c.Eventually(fmt.Sprintf("%q in the output of %v", want, command), func() bool {
			return strings.Contains(strings.Join(strings.Fields(c.Do(command...)), " "), want)
		})
	}
	background := func(args ...string) (pid int, input io.Writer) {
		cmd := exec.Command(args[0], args[1:]...)
		pipe, err := cmd.StdinPipe()
		noError(t, err)
		noError(t, cmd.Start())
		t.Cleanup(func() {
			pipe.Close()
			noError(t, cmd.Wait())
		})
		return cmd.Process.Pid, pipe
	}

	write(t, a+"/locks/job", "") // the mount grants the locks of its new files
	f, err := os.Open(a + "/locks/job")
	noError(t, err)
	defer f.Close()
	noError(t, unix.Flock(int(f.Fd()), unix.LOCK_EX))
	if out := c.Do("locks", "demo", "/locks"); !strings.Contains(out, "/locks/job  held") {
		t.Errorf("right after the creation: %s", out)
	}
	local, _ := background("flock", "--shared", a+"/locks/job", "true")
	shows(fmt.Sprintf("/locks/job waiting flock shared %s:%s %d", host, a, local), "locks", "demo")

	b := c.Mount("demo", "b")
	remote, _ := background("flock", b+"/locks/job", "true")
	shows(fmt.Sprintf("/locks/job waiting flock exclusive %s:%s %d", host, b, remote), "locks", "demo")
	shows(fmt.Sprintf("/locks/job held flock exclusive %s:%s", host, a), "locks", "demo")
	shows(fmt.Sprintf("demo:/locks/job 2 %[1]s:%[2]s, %[1]s:%[3]s", host, a, b), "top", "--once")
	shows(host+":"+b+" demo", "status")
	noError(t, f.Close())
	c.Eventually("no locks", func() bool { return strings.TrimSpace(c.Do("locks", "demo", "/locks", "--json")) == `{"files":[]}` })

	c.Do("drive", "set", "demo", "--history", "1h")
	write(t, b+"/locks/job", "b")
	shows(fmt.Sprintf("host/%s:%s WRITE /locks/job", host, b), "drive", "log", "demo", "--by", host+":"+b)
	c.Do("drive", "set", "demo", "--history", "none")

	c.Eventually("top names a file that both mounts write", func() bool {
		for range 5 {
			write(t, a+"/locks/shared", "a")
			write(t, b+"/locks/shared", "b")
		}
		return strings.Contains(c.Do("top", "--once"), "demo:/locks/shared")
	})

	_, sqlite := background("sqlite3", a+"/locks/state.db")
	fmt.Fprintln(sqlite, "pragma journal_mode=wal; create table t(x);")
	shows(fmt.Sprintf("/locks/state.db-shm held database %s:%s", host, a), "locks", "demo")
	shows("/locks/state.db-shm held database", "locks", "demo:/locks/state.db")
	wantFailure(t, c.Run("locks", "demo", a+"/locks/state.db"), "without the mount point")

	token := c.Root + "/locks.token"
	write(t, token, c.Do("token", "create", "demo", "--path", "/d"))
	if out := c.Do("locks", "demo", "--token-file", token); strings.Contains(out, "state.db") {
		t.Errorf("a token for /d sees %s", out)
	}
	wantFailure(t, c.Run("locks", "demo", "/locks", "--token-file", token), "outside")
}
