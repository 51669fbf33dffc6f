package e2e

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// zones are the top directories. No rename or hard link leads out of a zone, so the result of a merge or an
// undo is known if the two sides work in different zones.
var zones = []string{"/east", "/west"}

// specialNames has groups of names that the rules for databases, caches, build outputs and repositories look for.
// The files are none of these things, so no rule may lose a change of them.
var specialNames = [][]string{
	{"app.db", "app.db-wal", "app.db-shm", "app.db-journal", "app.db.wal"},
	{"deploy", "deploy-lock", "data.mdb", "lock.mdb"},
	{"chroma.sqlite3", ".env", "CURRENT", "MANIFEST-1", "LOCK"},
	{"main.c", "main.o", "main.pyc", "lib.so", "Makefile", ".gitignore", "CACHEDIR.TAG"},
	{"HEAD", "config", "index", "index.lock", ".git", "with space", "größe"},
}

var specialDirs = []string{"src", "bin", "build", "dist", "target", "__pycache__", "node_modules", ".cache", ".git"}

// changeArgs has random arguments for any fileChange.
type changeArgs struct {
	file, entry     string // an existing regular file, and an existing path of any type
	newFile, newDir string // these may exist too
	data            []byte
	number          int
}

func (a changeArgs) below(root string) changeArgs {
	return changeArgs{root + a.file, root + a.entry, root + a.newFile, root + a.newDir, a.data, a.number}
}

// fileChange may fail, if it fails in the same way in a plain directory.
type fileChange struct {
	name   string
	weight int
	apply  func(changeArgs) error
}

var fileChanges = []fileChange{
	{"create", 6, func(a changeArgs) error { return writeWith(a.newFile, os.O_CREATE|os.O_TRUNC, 0, a.data) }},
	{"rewrite", 2, func(a changeArgs) error { return writeWith(a.file, os.O_TRUNC, 0, a.data) }},
	{"append", 3, func(a changeArgs) error { return writeWith(a.file, os.O_APPEND, 0, a.data) }},
	{"append and sync", 1, func(a changeArgs) error { return writeWith(a.file, os.O_APPEND|os.O_SYNC, 0, a.data) }},
	{"overwrite", 1, func(a changeArgs) error { return writeWith(a.file, 0, a.number, a.data) }},
	{"truncate", 1, func(a changeArgs) error { return os.Truncate(a.file, int64(a.number)) }},
	{"save", 2, func(a changeArgs) error {
		if err := os.WriteFile(a.file+".tmp", a.data, 0o644); err != nil {
			return err
		}
		return unix.Rename(a.file+".tmp", a.file)
	}},
	{"chmod", 1, func(a changeArgs) error { return unix.Chmod(a.file, uint32(a.number)&0o777) }},
	{"chown", 1, func(a changeArgs) error { return unix.Lchown(a.entry, a.number, -1) }},
	{"setxattr", 1, func(a changeArgs) error { return unix.Lsetxattr(a.entry, randomXattr, a.data[:8], 0) }},
	{"link", 4, func(a changeArgs) error { return unix.Link(a.file, a.newFile) }},
	{"symlink", 1, func(a changeArgs) error { return unix.Symlink("to-"+filepath.Base(a.file), a.newFile) }},
	{"mkdir", 2, func(a changeArgs) error { return unix.Mkdir(a.newDir, 0o755) }},
	{"rename file", 2, func(a changeArgs) error { return unix.Rename(a.file, a.newFile) }},
	{"rename entry", 2, func(a changeArgs) error { return unix.Rename(a.entry, a.newDir) }},
	{"exchange", 1, func(a changeArgs) error {
		return unix.Renameat2(unix.AT_FDCWD, a.file, unix.AT_FDCWD, a.entry, unix.RENAME_EXCHANGE)
	}},
	{"remove", 3, func(a changeArgs) error { return os.RemoveAll(a.entry) }},
}

func writeWith(path string, flags, offset int, data []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|unix.O_NOFOLLOW|flags, 0o644)
	if err != nil {
		return err
	}
	if _, err = f.Seek(int64(offset), io.SeekStart); err == nil {
		_, err = f.Write(data)
	}
	return errors.Join(err, f.Close())
}

// turnPrefix starts the names that mark the start of a turn. No other change touches them.
const turnPrefix = "turn-"

// turn makes some changes in one zone through one mount, and neither syncs nor pauses. It returns the path of its first change.
func (r *randomRun) turn(d *randomDrive, mount int, zone string) (first string) {
	first = filepath.Join(zone, r.newName(turnPrefix))
	r.t.Log(first, "of", d.name, "through mount", mount)
	for _, root := range []string{d.plain, d.mounts[mount]} {
		noError(r.t, os.Symlink("nowhere", root+first))
	}
	var weighted []fileChange
	for _, c := range fileChanges {
		weighted = append(weighted, slices.Repeat([]fileChange{c}, c.weight)...)
	}
	names := choose(r, specialNames)
	for range 1 + r.IntN(24) {
		change, a := choose(r, weighted), r.changeArgs(d.plain, zone, names)
		want, got := change.apply(a.below(d.plain)), change.apply(a.below(d.mounts[mount]))
		r.t.Logf("  %s: file %s, entry %s, new %s or %s, %d bytes; failed: %t", change.name, a.file, a.entry, a.newFile, a.newDir, len(a.data), want != nil)
		if errno, _ := errors.AsType[syscall.Errno](want); (got != nil || want != nil) && !errors.Is(got, errno) {
			r.t.Fatalf("got %v, want %v", got, want)
		}
		r.mayFail(d)
	}
	return first
}

// work is a turn anywhere in the drive.
func (r *randomRun) work(d *randomDrive) { r.turn(d, r.IntN(2), choose(r, zones)) }

func (r *randomRun) changeArgs(plain, zone string, names []string) changeArgs {
	// An empty zone needs a path too.
	files, entries, dirs := []string{zone + "/absent"}, []string{zone + "/absent"}, []string{zone}
	noError(r.t, filepath.WalkDir(plain+zone, func(path string, e fs.DirEntry, err error) error {
		if path = path[len(plain):]; err != nil || path == zone || strings.HasPrefix(e.Name(), turnPrefix) {
			return err
		}
		entries = append(entries, path)
		if e.IsDir() {
			dirs = append(dirs, path)
		} else if e.Type().IsRegular() {
			files = append(files, path)
		}
		return nil
	}))
	dir := choose(r, dirs) + "/"
	return changeArgs{choose(r, files), choose(r, entries), dir + choose(r, names), dir + choose(r, specialDirs), r.newData(), r.IntN(8192)}
}

// newData returns lines that no other write has. Most files are small enough to be stored in the metadata.
func (r *randomRun) newData() []byte {
	return bytes.Repeat([]byte(r.newName("the line ")+"\n"), choose(r, []int{1, 1, 1, 3, 500, 20000}))
}

// newBytes returns data that does not compress.
func (r *randomRun) newBytes(size int) []byte {
	var seed [32]byte
	for i := range seed {
		seed[i] = byte(r.Uint32())
	}
	data := make([]byte, size)
	_, _ = rand.NewChaCha8(seed).Read(data) // never fails
	return data
}
