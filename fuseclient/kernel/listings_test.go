package kernel

import (
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

// relist rewinds an open directory and returns its sorted names.
func relist(fd int) (names []string, err error) {
	if _, err := unix.Seek(fd, 0, unix.SEEK_SET); err != nil {
		return nil, err
	}
	buf := make([]byte, 4096)
	for {
		n, err := unix.Getdents(fd, buf)
		if n <= 0 {
			slices.Sort(names)
			return names, err
		}
		_, _, names = unix.ParseDirent(buf[:n], -1, names)
	}
}

func (s *fixture) openDir() int { return s.open("", unix.O_RDONLY|unix.O_DIRECTORY) }

func (s *fixture) wantListing(fd int, want ...string) {
	s.t.Helper()
	got, err := relist(fd)
	must(s.t, err)
	if !slices.Equal(got, want) {
		s.t.Fatalf("the listing is %q, want %q", got, want)
	}
}

// wantNewListing is wantListing with a handle of its own.
func (s *fixture) wantNewListing(want ...string) {
	s.t.Helper()
	fd := s.openDir()
	defer s.closeDir(fd)
	s.wantListing(fd, want...)
}

// closeDir waits for the RELEASEDIR, which the kernel sends in the background.
func (s *fixture) closeDir(fd int) {
	before := s.requests("releasedir")
	must(s.t, unix.Close(fd))
	until(s.t, "the handle is released", func() bool { return s.requests("releasedir") > before })
}

// requests returns how many requests of these kinds have been answered.
func (s *fixture) requests(kinds ...string) (n uint64) {
	until(s.t, "all requests are counted", func() bool {
		s.m.conn.mu.Lock()
		defer s.m.conn.mu.Unlock()
		return len(s.m.conn.calls) == 0
	})
	for _, op := range s.m.Stats().Ops {
		if slices.Contains(kinds, op.Op) {
			n += op.Calls
		}
	}
	return n
}

// renameKeepingMtime renames a file as another mount would, and restores the directory's mtime as
// rsync does. Like a recall, it invalidates only the directory's attributes.
func (s *fixture) renameKeepingMtime(from, to string) <-chan struct{} {
	return s.fs.invalidate(func() {
		dir := s.fs.inodes[s.dir]
		mtime, file := dir.attr.Mtime, s.fs.inodes[dir.children[from]]
		s.fs.detach(dir, from)
		s.fs.attach(dir, to, file)
		dir.attr.Mtime = mtime
	}, core.Inval{Ino: s.dir, Attr: true})
}

func TestListingsAndSymlinksAreCached(t *testing.T) {
	s := newFixture(t, nil)
	s.file("a", "")
	s.remoteMake(&meta.Make{Parent: s.dir, Name: "link", Mode: meta.ModeSymlink | 0o777, Target: "a"})
	use := func() uint64 {
		s.wantNewListing("a", "link")
		if target, err := os.Readlink(s.path("link")); target != "a" {
			t.Errorf("the target is %q: %v", target, err)
		}
		return s.requests("readdir", "readdirplus", "readlink", "lookup")
	}
	if first, again := use(), use(); again != first {
		t.Errorf("%d further requests", again-first)
	}
	must(t, os.Remove(s.path("a")))
	s.wantNewListing("link")
	s.end()
}

func TestListingAfterRemoteChange(t *testing.T) {
	// Each of these requests gives the kernel the directory's new attributes before the listing.
	for name, refresh := range map[string]func(*fixture){
		"getattr":     func(*fixture) {},
		"lookup":      func(s *fixture) { <-s.fs.invalidate(nil, core.Inval{Dir: meta.RootIno, Name: "d"}); s.size("") },
		"readdirplus": func(s *fixture) { s.remoteMakeInRoot(); rawNames(s.t, s.m.Dir()) },
		"setattr":     func(s *fixture) { must(s.t, os.Chmod(s.path(""), 0o755)) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newFixture(t, nil)
			s.file("a", "")
			s.wantNewListing("a")
			<-s.renameKeepingMtime("a", "b")
			refresh(s)
			fd := s.openDir()
			s.wantListing(fd, "b")
			<-s.renameKeepingMtime("b", "c")
			refresh(s)
			s.wantListing(fd, "c")
			s.closeDir(fd)
			s.end()
		})
	}
}

// remoteMakeInRoot changes the root, so that its next listing is not cached.
func (s *fixture) remoteMakeInRoot() {
	s.remoteMake(&meta.Make{Parent: meta.RootIno, Name: fmt.Sprint(s.requests("opendir")), Mode: meta.ModeRegular})
	<-s.fs.invalidate(nil, core.Inval{Ino: meta.RootIno, Attr: true})
}

// A handle outlives the lease under which it was opened.
func TestListingWithoutLease(t *testing.T) {
	s := newFixture(t, nil)
	s.file("0", "")
	fd := s.openDir()
	s.wantListing(fd, "0")
	s.set(func(fs *memFS) { fs.timeouts = core.Cache{} })
	for i := range 3 {
		<-s.renameKeepingMtime(fmt.Sprint(i), fmt.Sprint(i+1))
		s.wantListing(fd, fmt.Sprint(i+1))
		s.wantNewListing(fmt.Sprint(i + 1))
	}
	s.closeDir(fd)
	s.end()
}

// A READDIR that was executed before a change is answered after another reader has seen the change.
func TestLateReplyDoesNotRefillListing(t *testing.T) {
	s := newFixture(t, nil)
	s.file("a", "")
	slow, other := s.openDir(), s.openDir()
	s.fs.delay(isOp(func(r *meta.ReadDir) bool { return r.Dir == s.dir && r.Cookie == 0 }))
	listed := s.start(func() error {
		_, err := relist(slow)
		return err
	})
	defer s.fs.releaseHeld() // also if the test fails
	told := s.renameKeepingMtime("a", "b")
	// The invalidation waits for the delayed reply, which it would not for one that is still at the servers.
	s.m.conn.invalAttrs(s.dir)
	checked := make(chan error, 1)
	go func() { checked <- unix.Fstat(other, new(unix.Stat_t)) }()
	until(t, "the drop begins", func() (begun bool) {
		s.m.conn.nodes.updateListing(uint64(s.dir), func(d *dirCache) { begun = !d.filled })
		return begun
	})
	s.fs.releaseHeld()
	must(t, <-listed)
	must(t, <-checked)
	<-told
	s.wantListing(other, "b")
	s.wantListing(slow, "b")
	s.closeDir(slow)
	s.closeDir(other)
	s.end()
}

// Listings of several pages race freely with changes.
func TestListingRacesWithChanges(t *testing.T) {
	s := newFixture(t, nil)
	for i := range 300 {
		s.file(fmt.Sprint("other", i), "")
	}
	s.file("0", "")
	racing, fd := s.openDir(), s.openDir()
	for i := range 200 {
		listed := make(chan error, 1)
		go func() {
			_, err := relist(racing)
			listed <- err
		}()
		<-s.renameKeepingMtime(fmt.Sprint(i), fmt.Sprint(i+1))
		names, err := relist(fd)
		must(t, err)
		if len(names) != 301 || names[0] != fmt.Sprint(i+1) {
			t.Fatalf("round %d: %d names, which start with %q", i, len(names), names[:2])
		}
		must(t, <-listed)
	}
	s.closeDir(racing)
	s.closeDir(fd)
	s.end()
}

// One READDIRPLUS renews the entries that would otherwise need a LOOKUP each.
func TestListingIsReadAgainWhenEntriesExpire(t *testing.T) {
	if kernelAtLeast(6, 9) {
		need.Linux(t, 6, 13) // those in between keep a directory's pages without FOPEN_KEEP_CACHE
	}
	s := newFixture(t, nil)
	s.file("a", "")
	s.set(func(fs *memFS) { fs.inodes[s.dir].attr.Size = 1 })
	s.wantNewListing("a")
	before := s.requests("readdirplus")
	s.m.conn.nodes.updateListing(uint64(s.dir), func(d *dirCache) { d.entriesExpireAt = time.Time{} })
	s.wantNewListing("a")
	s.wantNewListing("a")
	if n := s.requests("readdirplus") - before; n != 1 {
		t.Errorf("%d READDIRPLUS requests, want 1", n)
	}
	s.end()
}
