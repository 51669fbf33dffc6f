package scenes

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"
)

func (s *scene) check(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

// openRW opens or creates a file until the test ends.
func (s *scene) openRW(path string) *os.File {
	s.Helper()
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o644)
	s.check(err)
	s.Cleanup(func() { f.Close() })
	return f
}

// logs returns the text of all log files.
func (s *scene) logs() string {
	var all strings.Builder
	s.check(filepath.WalkDir(s.Data, func(path string, _ fs.DirEntry, _ error) error {
		if !strings.HasSuffix(path, ".log") {
			return nil
		}
		text, err := os.ReadFile(path)
		all.Write(text)
		return err
	}))
	return all.String()
}

func TestSharedMemoryDatabases(t *testing.T) {
	s := play(t, 1, "sqlite3")
	sqliteWALWriters(s)
	lmdbOpenSequence(s)
	if !strings.Contains(s.logs(), "another mount has this database open") {
		t.Error("no log explains the refused locks")
	}
}

// Two processes on each mount commit at once.
func sqliteWALWriters(s *scene) {
	const rows = 100
	s.check(command(s.a, "sqlite3", "db", "pragma journal_mode=wal; create table t(v)"))
	script := strings.Repeat("insert into t values (randomblob(500)); select 'committed';", rows)
	var confirmed atomic.Int64
	var wg sync.WaitGroup
	for _, dir := range []string{s.a, s.b, s.a, s.b} {
		wg.Go(func() {
			out, err := output(dir, "sqlite3", "-cmd", ".timeout 60000", "db", script)
			confirmed.Add(int64(strings.Count(out, "committed")))
			if err != nil {
				s.Error(err)
			}
		})
	}
	wg.Wait()
	for _, dir := range []string{s.a, s.b} {
		out, err := output(dir, "sqlite3", "db", "pragma integrity_check; select count(*) from t")
		if err != nil || out != fmt.Sprintf("ok\n%d\n", confirmed.Load()) || confirmed.Load() != 4*rows {
			s.Errorf("%d rows confirmed, the database says %q, %v", confirmed.Load(), out, err)
		}
	}
}

// The locks of mdb_env_open, with one open file in the place of each process.
func lmdbOpenSequence(s *scene) {
	lock := func(f *os.File, cmd int, kind int16) (err error) {
		for err = unix.EINTR; err == unix.EINTR; {
			err = unix.FcntlFlock(f.Fd(), cmd, &unix.Flock_t{Type: kind, Len: 1})
		}
		return err
	}
	refused := func(what string, err error) {
		if !errors.Is(err, unix.EAGAIN) {
			s.Errorf("%s: %v, want EAGAIN", what, err)
		}
	}
	first, second, remote := s.openRW(s.a+"/lock.mdb"), s.openRW(s.a+"/lock.mdb"), s.openRW(s.b+"/lock.mdb")
	s.check(lock(first, unix.F_OFD_SETLK, unix.F_WRLCK))
	s.check(lock(first, unix.F_OFD_SETLK, unix.F_RDLCK))
	refused("exclusive lock on the same mount", lock(second, unix.F_OFD_SETLK, unix.F_WRLCK))
	s.check(lock(second, unix.F_OFD_SETLKW, unix.F_RDLCK))
	s.check(first.Close())
	refused("exclusive lock on the other mount", lock(remote, unix.F_OFD_SETLK, unix.F_WRLCK))
	refused("shared lock on the other mount", lock(remote, unix.F_OFD_SETLKW, unix.F_RDLCK))
	s.check(second.Close())
	s.Eventually("the other mount gets its turn", func() bool { return lock(remote, unix.F_OFD_SETLK, unix.F_WRLCK) == nil })
	s.check(lock(remote, unix.F_OFD_SETLK, unix.F_UNLCK))
	s.check(lock(s.openRW(s.a+"/lock.mdb"), unix.F_OFD_SETLK, unix.F_WRLCK))
}
