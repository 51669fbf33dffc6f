package e2e

import (
	"bufio"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

// startWatch runs `agentdrive watch`. next returns its next line that is no WRITE, or "" at its end.
func startWatch(t *testing.T, args ...string) (next func() string) {
	cmd := exec.CommandContext(t.Context(), binary, append([]string{"watch", "demo"}, args...)...)
	out, err := cmd.StdoutPipe()
	noError(t, err)
	cmd.Stderr = cmd.Stdout
	noError(t, cmd.Start())
	t.Cleanup(func() { cmd.Wait() })
	lines := bufio.NewScanner(out)
	return func() string {
		for lines.Scan() && strings.HasPrefix(lines.Text(), "WRITE") {
		}
		return lines.Text()
	}
}

func TestWatch(t *testing.T) {
	cluster.Need(t)
	c := start(t, 1)
	a := c.Mount("demo", "a")
	must(t, a, "mkdir", "-p", "src/deep", "other")
	c.Do("sync", a)
	token := filepath.Join(c.Root, "token")
	write(t, token, c.Do("token", "create", "demo", "--path", "/src", "--read-only", "--labels", "for=watch"))
	remote := []string{"--servers", c.Leader().Address, "--token-file", token}
	withToken, shallow := startWatch(t, remote...), startWatch(t, "src", "--data", c.Data, "--no-recursive", "--json")
	expect := func(next func() string, lines ...string) {
		t.Helper()
		for _, want := range lines {
			if got := next(); got != want {
				t.Fatalf("got %q, want %q", got, want)
			}
		}
	}
	expect(withToken, "READY /src")
	expect(shallow, `{"op":"READY","path":"/src"}`)
	must(t, a, "sh", "-ec", "mkdir other/hidden src/deep/d; mv src/deep/d 'src/two\nlines'; rmdir src/two*")
	expect(withToken, "CREATE /src/deep/d", "RENAME /src/deep/d", `CREATE "/src/two\nlines"`, `REMOVE "/src/two\nlines"`)
	host, err := os.Hostname()
	noError(t, err)
	expect(shallow, `{"author":"host/`+host+`","op":"CREATE","path":"/src/two\nlines"}`)

	wantFailure(t, c.Run(append([]string{"watch", "demo", "/other"}, remote...)...), "the token is for /src")
	wantFailure(t, c.Run("watch", "demo", "/missing"), "missing")
	c.Do("token", "revoke", "demo", "--labels", "for=watch")
	must(t, a, "mkdir", "src/late")
	if line := withToken(); !strings.Contains(line, "revoked") {
		t.Errorf("after the revocation: %q", line)
	}
}

// A session's file is removed only after the leader has confirmed its end.
func TestDeadMountsSessionIsEnded(t *testing.T) {
	cluster.Need(t)
	c := start(t, 1)
	live := c.Mount("demo", "live")
	for _, unmount := range []bool{true, false} {
		dir := c.Mount("demo", "a")
		write(t, dir+"/file", "text")
		c.Do("sync", dir)
		pid := pidOf(t, c, dir)
		c.KillWithHolder(pid)
		began := time.Now()
		if unmount {
			c.Do("umount", dir)
			read(t, live+"/file")
			t.Logf("another mount read the file after %v", time.Since(began))
		}
		c.Mount("demo", "a")
		c.Eventually("the end of the session", func() bool {
			files, _ := filepath.Glob(filepath.Join(c.Data, "mounts", "sessions", "*"))
			return len(files) == 2
		})
		mounts := c.Status().Mounts
		if len(mounts) != 2 || slices.ContainsFunc(mounts, func(m cluster.Mount) bool { return m.Pid == pid }) {
			t.Errorf("want the two live mounts: %+v", mounts)
		}
	}
	c.Do("sync", live) // fails if its session was ended too
}
