package kernel

import (
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

// Two mounts exchange the same names, so this kernel ends with both entries under the wrong
// name. They have expired, but the reply to an earlier revalidation must not renew one.
func TestRevalidationCrossesRename(t *testing.T) {
	s := newFixture(t, nil)
	a := s.file("a", "")
	s.file("b", "")
	must(t, s.stat("")())
	s.set(func(fs *memFS) { fs.timeouts = core.Cache{} })
	must(t, s.stat("b")())

	var revalidation, exchange sync.Once
	s.fs.hang(func(op any) (hold bool) {
		if lookupOf("b")(op) {
			revalidation.Do(func() { hold = true })
		}
		return hold
	})
	s.fs.delay(func(op any) bool {
		if lookupOf("b")(op) { // the other mount comes first, once this one has found both names
			exchange.Do(func() {
				_, err := s.fs.exec(&meta.Rename{OldParent: s.dir, OldName: "a", NewParent: s.dir, NewName: "b", Flags: meta.RenameExchange})
				if err != nil {
					t.Error(err)
				}
			})
		}
		return false
	})
	done := s.start(s.stat("b"))
	must(t, unix.Renameat2(unix.AT_FDCWD, s.path("a"), unix.AT_FDCWD, s.path("b"), unix.RENAME_EXCHANGE))
	s.set(func(fs *memFS) { fs.timeouts = longTimeouts })
	s.fs.releaseHeld()
	must(t, <-done)
	if got := lstat(t, s.path("a")).Ino; got != uint64(a) {
		t.Errorf("a is inode %d, want %d", got, a)
	}
	s.end()
}
