package e2e

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/need"
)

// Mounts of the last release and of this program share a database and respect each other's programs,
// on the servers of either. Their daemons take over from each other meanwhile.
func TestMountsOfTwoReleasesShareLocks(t *testing.T) {
	cluster.Need(t, "git", "sqlite3")
	need.Linux(t, 6, 9)
	released := buildRelease(t, releases[len(releases)-1])
	t.Run("released servers", func(t *testing.T) { shareLocks(t, released, binary) })
	t.Run("new servers", func(t *testing.T) { shareLocks(t, binary, released) })
}

func shareLocks(t *testing.T, servers, other string) {
	program := filepath.Join(t.TempDir(), "agentdrive")
	install := func(bin string) { must(t, "/", "cp", "--remove-destination", bin, program) }
	install(servers)
	c := cluster.Start(t, cluster.Options{Bin: program})
	c.Do("drive", "create", "demo")
	mounts := []string{c.Mount("demo", "a")}
	install(other)
	mounts = append(mounts, c.Mount("demo", "b"))

	for i, dir := range mounts {
		name := fmt.Sprint("/sleep", i)
		must(t, "/", "cp", "/bin/sleep", dir+name)
		running := &exec.Cmd{Path: dir + name, Args: []string{"sleep", "inf"}}
		noError(t, running.Start())
		f, err := os.OpenFile(mounts[1-i]+name, os.O_WRONLY, 0)
		if !errors.Is(err, syscall.ETXTBSY) {
			t.Errorf("opening a program that runs in %s: %v", dir, err)
			f.Close()
		}
		noError(t, running.Process.Kill())
		_ = running.Wait() // it was killed
	}

	must(t, "/", "sqlite3", mounts[0]+databaseFile, "pragma journal_mode=wal; create table t(x)")
	var connections []*sqliteConnection
	for _, dir := range mounts {
		connections = append(connections, connectSQLite(t, dir+databaseFile))
		defer connections[len(connections)-1].close()
	}
	rows := 0
	commitOnBoth := func() {
		t.Helper()
		for i := range 6 {
			out, err := connections[i%2].run("insert into t values (randomblob(5000)); select count(*) from t")
			noError(t, err)
			rows++
			wantText(t, "the number of rows in "+mounts[i%2], out, fmt.Sprint(rows))
		}
	}
	commitOnBoth()
	locks := strings.Join(strings.Fields(c.Do("locks", "demo")), " ")
	if strings.Count(locks, "held database") != 2 || strings.Count(locks, "held turn") != 1 {
		t.Errorf("want two guards and one lease: %s", locks)
	}
	for _, bin := range []string{other, servers} { // each daemon is replaced by the other program at least once
		install(bin)
		c.Do("reload")
		commitOnBoth()
	}
	wantText(t, "the check", must(t, "/", "sqlite3", mounts[1]+databaseFile, "pragma integrity_check"), "ok\n")
}
