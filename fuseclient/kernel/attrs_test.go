package kernel

import (
	"fmt"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

// A process looks a directory up and is starved after the reply is written.
// Meanwhile another process creates an entry in it. The first reply's
// attributes must not stay cached.
func TestLateAttributesAfterChange(t *testing.T) {
	s := newFixture(t, nil)
	dir, err := unix.Open(s.path(""), unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	must(t, err)
	links := func() uint64 {
		var st unix.Stat_t
		must(t, unix.Fstat(dir, &st))
		return uint64(st.Nlink)
	}
	hogFirstCPU(t)
	for i := range 8 {
		before := links()
		<-s.fs.invalidate(nil, core.Inval{Dir: meta.RootIno, Name: "d"})
		s.fs.delay(lookupOf("d"))
		done := s.start(func() error { return runStarved(s.stat("")) })
		s.fs.releaseHeld()
		for s.m.conn.sequencer.barrier() != nil { // the reply is not written yet
			runtime.Gosched()
		}
		must(t, unix.Mkdirat(dir, fmt.Sprint("n", i), 0o755))
		must(t, <-done)
		if n := links(); n != before+1 {
			t.Fatalf("round %d: %d links, want %d", i, n, before+1)
		}
	}
	must(t, unix.Close(dir))
	s.end()
}

// A thread that works alone in a directory costs no notification until another
// thread or mount could see its changes.
func TestSingleThreadInDirectory(t *testing.T) {
	for name, other := range map[string]func(*fixture){
		"the servers": func(s *fixture) {
			if passed := s.m.conn.Barrier(); passed != nil {
				<-passed
			}
		},
		"another thread": func(s *fixture) {
			done := make(chan error)
			go func() { done <- s.stat("")() }()
			must(s.t, <-done)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()
			s := newFixture(t, nil)
			must(t, unix.Mkdir(s.path("first"), 0o755))
			before := s.m.Stats().Notifications
			for i := range 10 {
				must(t, unix.Mkdir(s.path(fmt.Sprint(i)), 0o755))
			}
			alone := s.m.Stats().Notifications
			other(s)
			if after := s.m.Stats().Notifications; alone != before || after != alone+1 {
				t.Errorf("%d notifications alone, then %d; want 0 and 1", alone-before, after-alone)
			}
			s.end()
		})
	}
}
