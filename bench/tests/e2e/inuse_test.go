package e2e

import (
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/bench/cluster"
)

// Rollbacks, merges and restores leave alone the files that programs are using, unless they are forced.
func TestFilesInUseAreNotReplaced(t *testing.T) {
	cluster.Need(t)
	c := start(t, 1)
	dir := c.Mount("demo", "a")
	file, dest := dir+"/d/file", c.Root+"/backup"
	write(t, file, "old")
	write(t, dir+"/same", "same")
	write(t, dir+"/d/still", "same")
	c.Do("drive", "snapshot", "demo", "s")
	c.Do("backup", dest)
	open := func(name string, flags int) *os.File {
		f, err := os.OpenFile(name, flags, 0o644)
		noError(t, err)
		t.Cleanup(func() { f.Close() })
		return f
	}
	open(dir+"/same", os.O_RDWR) // is in nobody's way, even if its mode changes
	noError(t, os.Chmod(dir+"/same", 0o600))
	write(t, file, "new")
	c.Do("drive", "fork", "demo", "fork")
	write(t, c.Mount("fork", "fork")+"/d/file", "forked")
	commands := [][]string{
		{"drive", "merge", "fork", "--theirs"}, {"drive", "rollback", "demo@s"},
		{"restore", dest, "--drive", "demo", "--path", "/d", "--existing", "overwrite"},
	}
	wantRefusal := func(use string, commands ...[]string) {
		t.Helper()
		for _, command := range commands {
			r := c.Run(command...)
			wantFailure(t, r, use)
			wantFailure(t, r, ":"+dir+`"`)
		}
		wantText(t, "after a refusal", read(t, file), "new")
	}

	f := open(file, os.O_WRONLY)
	wantRefusal(`"/d/file" is open for writing by process`, commands...)
	pid := pidOf(t, c, dir)
	lock := lockOf(t, pid)
	noError(t, unix.Kill(pid, unix.SIGKILL))
	daemonOf(c, lock, pid)
	wantRefusal(`"/d/file" is open for writing by process`, commands[1])
	noError(t, f.Close())

	f = open(file, os.O_RDWR)
	mapping, err := unix.Mmap(int(f.Fd()), 0, 1, unix.PROT_WRITE, unix.MAP_SHARED)
	noError(t, err)
	noError(t, f.Close())
	wantRefusal(`"/d/file" is open for writing`, commands[0])
	noError(t, unix.Munmap(mapping))

	write(t, dir+"/d/added", "") // the mount grants the locks of its new files
	f = open(dir+"/d/added", os.O_RDONLY)
	noError(t, unix.Flock(int(f.Fd()), unix.LOCK_SH))
	wantRefusal(`"/d/added" is locked`, commands[1])
	noError(t, f.Close())

	noError(t, os.Rename(dir+"/d", dir+"/moved"))
	f = open(dir+"/moved/still", os.O_WRONLY)
	wantFailure(t, c.Run(commands[1]...), `"/moved/still" is open for writing`)
	noError(t, f.Close())
	noError(t, os.Rename(dir+"/moved", dir+"/d"))

	write(t, file+"-wal", "left by a database")
	wantFailure(t, c.Run(commands[2]...), `"/d/file-wal" is not restored`)
	noError(t, os.Remove(file+"-wal"))

	open(file, os.O_RDONLY)
	for i, want := range []string{"forked", "old", "old"} {
		c.Do(commands[i]...)
		wantText(t, "under a reader", read(t, file), want)
	}
	write(t, c.Root+"/m/fork/d/file", "again")
	for i, want := range []string{"again", "old", "old"} {
		open(file, os.O_RDWR)
		c.Do(append(commands[i], "--force")...)
		wantText(t, "with --force", read(t, file), want)
	}
	t.Run("locks", func(t *testing.T) { listLocks(t, c, dir) })
}

// rollBackUnderReleasedMount checks what the leader can tell of a released mount. Only mounts since 7a75a471 list
// their open files.
func rollBackUnderReleasedMount(t *testing.T, c *cluster.Cluster, dir string, listsOpenFiles bool) {
	f, err := os.OpenFile(dir+"/locked", os.O_WRONLY|os.O_CREATE, 0o644)
	noError(t, err)
	defer f.Close()
	noError(t, unix.Flock(int(f.Fd()), unix.LOCK_EX))
	wantFailure(t, c.Run("drive", "rollback", "demo@s"), `"/locked" is locked`)
	noError(t, unix.Flock(int(f.Fd()), unix.LOCK_UN))
	r := c.Run("drive", "rollback", "demo@s")
	if listsOpenFiles {
		wantFailure(t, r, `"/locked" is open for writing by process`)
	} else if r.Code != 0 || !strings.Contains(r.Stderr, "too old to say") {
		t.Errorf("want a warning: %v", r)
	}
}
