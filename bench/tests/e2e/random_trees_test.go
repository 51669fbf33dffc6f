package e2e

import (
	"cmp"
	"errors"
	"hash/crc32"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

const randomXattr = "user.note"

// pathState is what a diff compares of a path. It is zero for a missing path.
type pathState struct {
	Mode          fs.FileMode
	UID           uint32
	Size          int
	Checksum      uint32
	Target, Xattr string
}

// treeEntry is all that the random test compares of a path.
type treeEntry struct {
	pathState
	Links     uint64
	FirstName string // of its inode
}

// readTree returns what is below a directory, by paths such as "/a/b".
func readTree(t *testing.T, root string) map[string]treeEntry {
	t.Helper()
	entries, firstNames := map[string]treeEntry{}, map[uint64]string{}
	noError(t, filepath.Walk(root, func(path string, info fs.FileInfo, err error) error {
		if err != nil || path == root {
			return err
		}
		name, stat := path[len(root):], info.Sys().(*syscall.Stat_t)
		firstNames[stat.Ino] = cmp.Or(firstNames[stat.Ino], name)
		e := treeEntry{FirstName: firstNames[stat.Ino]}
		if !info.IsDir() {
			e.Links = uint64(stat.Nlink)
		}
		e.pathState, err = readPathState(path, info)
		entries[name] = e
		return err
	}))
	return entries
}

func readPathState(path string, info fs.FileInfo) (s pathState, err error) {
	s.Mode, s.UID = info.Mode(), info.Sys().(*syscall.Stat_t).Uid
	if s.Mode.Type() == fs.ModeSymlink {
		s.Target, err = os.Readlink(path)
		return s, err
	}
	value := make([]byte, 64)
	if n, err := unix.Getxattr(path, randomXattr, value); err == nil {
		s.Xattr = string(value[:n])
	} else if !errors.Is(err, unix.ENODATA) {
		return s, err
	}
	if s.Mode.IsRegular() {
		var data []byte
		data, err = os.ReadFile(path)
		s.Size, s.Checksum = len(data), crc32.ChecksumIEEE(data)
	}
	return s, err
}

// differingPaths returns the sorted paths that two trees do not have in common.
func differingPaths(a, b map[string]treeEntry) []string {
	all := maps.Clone(a)
	maps.Copy(all, b)
	return slices.DeleteFunc(slices.Sorted(maps.Keys(all)), func(path string) bool { return a[path] == b[path] })
}

func wantEqualTrees(t *testing.T, mount, plain string) {
	t.Helper()
	got, want := readTree(t, mount), readTree(t, plain)
	for _, path := range differingPaths(got, want) {
		t.Errorf("%q in %s:\n got %+v\nwant %+v", path, filepath.Base(mount), got[path], want[path])
	}
	if t.Failed() {
		t.FailNow()
	}
}
