package kernel

import (
	"fmt"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

// TestAttributesBesideOwnChange: a process looks a directory up, and does not get
// to run after the reply is written; meanwhile another one, which has it open,
// makes a name there. What the first one was told must not be believed afterwards.
func TestAttributesBesideOwnChange(t *testing.T) {
	s := newScene(t, nil)
	dir, err := unix.Open(s.path(""), unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	must(t, err)
	links := func() uint64 {
		var st unix.Stat_t
		must(t, unix.Fstat(dir, &st))
		return uint64(st.Nlink)
	}
	hogs(t)
	for i := range 8 {
		before := links()
		<-s.fs.invalidate(nil, core.Inval{Dir: meta.RootIno, Name: "d"})
		s.fs.delay(lookupOf("d"))
		done := s.start(func() error { return lazily(s.stat("")) })
		s.fs.letGo()
		for s.m.conn.led.barrier() != nil { // the reply is not written yet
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

// TestAloneInDirectory: a thread that works alone in a directory costs no
// notification, until others may learn of what it did.
func TestAloneInDirectory(t *testing.T) {
	for name, other := range map[string]func(*scene){
		"the servers": func(s *scene) {
			if passed := s.m.conn.Barrier(); passed != nil {
				<-passed
			}
		},
		"another thread": func(s *scene) {
			done := make(chan error)
			go func() { done <- s.stat("")() }()
			must(s.t, <-done)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()
			s := newScene(t, nil)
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
