package scenes

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// mapped is a file with a shared writable mapping.
type mapped struct {
	*os.File
	bytes []byte
}

// mapFile maps a file, which it first extends to size bytes.
func (s *scene) mapFile(path string, size int) mapped {
	s.Helper()
	f := s.openRW(path)
	s.check(f.Truncate(int64(size)))
	data, err := unix.Mmap(int(f.Fd()), 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	s.check(err)
	s.Cleanup(func() { _ = unix.Munmap(data) }) // the test may have closed it
	return mapped{f, data}
}

func (m mapped) close() error { return errors.Join(unix.Munmap(m.bytes), m.Close()) }

func (m mapped) lock(cmd int, kind int16, start, length int64) (err error) {
	for err = unix.EINTR; err == unix.EINTR; {
		err = unix.FcntlFlock(m.Fd(), cmd, &unix.Flock_t{Type: kind, Start: start, Len: length})
	}
	return err
}

// leaveRoom sets the quota so that the drive can grow by some bytes.
func (s *scene) leaveRoom(room int) {
	s.Do("sync", s.a)
	var drive struct{ Bytes int }
	s.check(json.Unmarshal([]byte(s.Do("drive", "get", "demo", "--json")), &drive))
	s.Do("drive", "set", "demo", "--max-bytes", fmt.Sprint(drive.Bytes+room))
}

// fillRows lets two mounts fill alternate rows of an array of small numbers. Neighbouring rows share a page.
func fillRows(s *scene, name string, dirs [2]string, old byte, beforeSync func()) {
	const row, rows = 3072, 400
	want := bytes.Repeat([]byte{old}, row*rows)
	if old != 0 {
		s.check(os.WriteFile(dirs[0]+"/"+name, want, 0o644))
		s.Do("sync", dirs[0])
	}
	arrays := []mapped{s.mapFile(dirs[0]+"/"+name, len(want)), s.mapFile(dirs[1]+"/"+name, len(want))}
	for at := 0; at < len(want); at += 8 {
		want[at] = byte(at/8%200 + 1)
		arrays[at/row%2].bytes[at] = want[at]
	}
	beforeSync()
	synced := make(chan error)
	for _, m := range arrays {
		go func() { synced <- errors.Join(unix.Msync(m.bytes, unix.MS_SYNC), m.close()) }()
	}
	s.check(errors.Join(<-synced, <-synced))
	got, err := os.ReadFile(s.a + "/" + name)
	s.check(err)
	if !bytes.Equal(got, want) {
		s.Errorf("%s lacks rows", name)
	}
}

func TestMappingsShareTheirPages(t *testing.T) {
	s := play(t, 1)
	fillRows(s, "new", [2]string{s.a, s.b}, 0, func() {})
	fillRows(s, "old", [2]string{s.a, s.b}, 0xff, func() {})
	fillRows(s, "strict", [2]string{s.Mount("demo", "c", "--strict"), s.Mount("demo", "d", "--strict")}, 0xff, func() {})
	fillRows(s, "taken-over", [2]string{s.a, s.b}, 0xff, func() {
		for _, dir := range []string{s.a, s.b} {
			s.check(syscall.Kill(s.pid(dir), syscall.SIGKILL)) // its keeper starts another daemon
		}
	})
}

func TestRefusedStoreIsReported(t *testing.T) {
	s := play(t, 1)
	m := s.mapFile(s.a+"/sparse", 1<<20)
	s.leaveRoom(1024)
	s.check(m.Close())
	copy(m.bytes, "new")
	s.check(unix.Munmap(m.bytes)) // no call is left that could fail
	if got, err := os.ReadFile(s.a + "/sparse"); err != nil || got[0] != 0 {
		t.Errorf("the mount shows %.3q, %v", got, err)
	}
	for _, args := range [][]string{{"sync", s.a}, {"status"}, {"umount", s.a}} {
		if r := s.Cluster.Run(args...); !strings.Contains(r.String(), "could not be stored") {
			t.Errorf("%s does not report the loss: %v", args[0], r)
		}
	}
}

// The quota has room for the commits, but not for the index. Each new mapping makes the kernel write the index back.
func TestWALLosesItsIndex(t *testing.T) {
	s := play(t, 1, "sqlite3")
	local := t.TempDir() // a deleted index would count against the quota for a while
	s.check(command(local, "sqlite3", "db", "pragma journal_mode=wal; create table t(v)"))
	s.check(command(local, "cp", "db", s.a))
	server := s.connect(s.a + "/db")
	server.want("pragma synchronous=full; "+sumAndCheck, "0.0\nok")
	s.connect(s.a+"/db").want(sumAndCheck, "0.0\nok")
	s.leaveRoom(24 << 10)
	server.want("insert into t values (1); begin; insert into t values (100)", "")
	index, err := unix.Mmap(int(s.openRW(s.a+"/db-shm").Fd()), 0, 1, unix.PROT_READ, unix.MAP_SHARED)
	s.check(errors.Join(err, unix.Munmap(index)))
	server.want("commit", ".*error.*") // it would extend the older index
	s.connect(s.a+"/db").want(sumAndCheck, "1.0\nok")
	s.Do("drive", "set", "demo", "--max-bytes", "none")
	s.connect(s.b+"/db").want("insert into t values (2); "+sumAndCheck, "3.0\nok")
	server.want("insert into t values (4); "+sumAndCheck, "7.0\nok")
	if r := s.Cluster.Run("sync", s.a); r.Code == 0 {
		t.Error("no page of the index was lost")
	}
}

func TestLockedMappings(t *testing.T) {
	s := play(t, 1)
	countUnderALock(s)
	storeKeepsItsLock(s)
	for _, name := range []string{"app.db-tshm", "mdbx.lck", "app.realm.lock"} {
		first, second := s.openRW(s.a+"/"+name), s.openRW(s.b+"/"+name)
		s.check(unix.Flock(int(first.Fd()), unix.LOCK_SH))
		if err := (mapped{File: second}).lock(unix.F_OFD_SETLKW, unix.F_RDLCK, 0, 1); !errors.Is(err, unix.EAGAIN) {
			t.Errorf("%s on a second mount: %v, want EAGAIN", name, err)
		}
		s.check(first.Close())
		if err := (mapped{File: second}).lock(unix.F_OFD_SETLKW, unix.F_RDLCK, 0, 1); !errors.Is(err, unix.EAGAIN) {
			t.Errorf("%s through the refused handle, whose program has an old view of the database: %v, want EAGAIN", name, err)
		}
		s.Eventually("a new handle gets the lock", func() bool { return unix.Flock(int(s.openRW(s.b+"/"+name).Fd()), unix.LOCK_SH) == nil })
	}
}

// Two mounts increment a number in shared memory. They lock the whole file, and never call msync.
func countUnderALock(s *scene) {
	const rounds = 300
	files := map[string]mapped{s.a: s.mapFile(s.a+"/counter", 8), s.b: s.mapFile(s.b+"/counter", 8)}
	add := func(m mapped, n uint64) (sum uint64, err error) {
		if err := m.lock(unix.F_OFD_SETLKW, unix.F_WRLCK, 0, 0); err != nil {
			return 0, err
		}
		sum = binary.NativeEndian.Uint64(m.bytes) + n
		binary.NativeEndian.PutUint64(m.bytes, sum)
		return sum, m.lock(unix.F_OFD_SETLK, unix.F_UNLCK, 0, 0)
	}
	s.both(func(dir string) (err error) {
		for i := 0; i < rounds && err == nil; i++ {
			_, err = add(files[dir], 1)
		}
		return err
	})
	for dir, m := range files {
		if sum, err := add(m, 0); sum != 2*rounds || err != nil {
			s.Errorf("%s has counted to %d, %v; want %d", dir, sum, err, 2*rounds)
		}
	}
	_, err := add(files[s.a], 1)
	s.check(err)
	s.Do("quiesce", s.a) // it ends the session, while the mount has the database lease and a dirty page
	if sum, err := add(files[s.b], 0); sum != 2*rounds+1 || err != nil {
		s.Errorf("beside a quiesced mount the count is %d, %v; want %d", sum, err, 2*rounds+1)
	}
	s.Do("resume", s.a)
}

// A store of no known name locks one byte while it is open, and maps the file afterwards. Each transaction locks another byte.
func storeKeepsItsLock(s *scene) {
	open := func(dir string) (life *os.File, m mapped) {
		life = s.openRW(dir + "/store")
		s.check(mapped{File: life}.lock(unix.F_OFD_SETLKW, unix.F_RDLCK, 0, 1))
		return life, s.mapFile(dir+"/store", 4096)
	}
	firstLife, first := open(s.a)
	_, second := open(s.b)
	s.check(first.lock(unix.F_OFD_SETLK, unix.F_WRLCK, 1, 1))
	first.bytes[0] = 7
	s.check(first.lock(unix.F_OFD_SETLK, unix.F_UNLCK, 1, 1))
	if err := second.lock(unix.F_OFD_SETLK, unix.F_WRLCK, 1, 1); !errors.Is(err, unix.EAGAIN) {
		s.Errorf("a transaction on the second mount: %v, want EAGAIN", err)
	}
	s.check(firstLife.Close())
	s.check(second.lock(unix.F_OFD_SETLKW, unix.F_WRLCK, 1, 1))
	if second.bytes[0] != 7 {
		s.Error("the second mount's database lease began without the first mount's store")
	}
}
