package kernel

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/isolated"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

// heldDir makes and opens a directory. named reports whether getcwd would succeed in it.
func (s *fixture) heldDir(name string) (named func() bool, release func()) {
	need.Linux(s.t, 6, 16)
	s.remoteMake(&meta.Make{Parent: s.dir, Name: name, Mode: meta.ModeDir | 0o755})
	fd, err := unix.Open(s.path(name), isolated.DirPath, 0)
	must(s.t, err)
	return func() bool {
		path, err := os.Readlink(fmt.Sprint("/proc/self/fd/", fd))
		must(s.t, err)
		return !strings.HasSuffix(path, " (deleted)")
	}, func() { isolated.Close(fd) }
}

// An invalidated directory keeps its path, and is looked up again although the reply to a
// revalidation was late.
func TestDirectoryNamesExpire(t *testing.T) {
	s := newFixture(t, nil)
	named, release := s.heldDir("sub")
	name := core.Inval{Dir: s.dir, Name: "sub"}
	<-s.fs.invalidate(nil, name)
	if !named() {
		t.Error("the directory has lost its path")
	}
	s.fs.delay(lookupOf("sub"))
	done := s.start(s.stat("sub"))
	told := s.fs.invalidate(nil, name)
	s.waitsOrDone(told)
	s.fs.releaseHeld()
	<-told
	must(t, <-done)
	n := s.count("lookup sub")
	must(t, s.stat("sub")())
	if s.count("lookup sub") == n {
		t.Error("the entry stayed cached")
	}
	release()
	s.end()
}

// The experiment behind an exception in docs/reference/consistency.md: after an epoch, Linux drops a
// name before it asks for it, so a directory has no path during that one lookup.
func TestEpochTakesPathDuringLookup(t *testing.T) {
	s := newFixture(t, nil)
	named, release := s.heldDir("sub")
	<-s.fs.invalidate(nil, core.Inval{Epoch: true})
	before := named()
	s.fs.delay(lookupOf("sub"))
	done := s.start(s.stat("sub"))
	during := named()
	s.fs.releaseHeld()
	must(t, <-done)
	if after := named(); !before || during || !after {
		t.Errorf("has a path before the lookup: %v, during: %v, after: %v", before, during, after)
	}
	release()
	s.end()
}
