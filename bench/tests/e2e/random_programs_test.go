package e2e

import (
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"time"
)

// A program works in the background of a fork, while commands, faults and shortages of space strike.
// Its results depend on the timing, so it has a directory of its own, and checks that directory itself.

// programDir is that directory in each drive.
const programDir = "/program"

// randomProgram is a running program. The test's goroutine calls its methods.
type randomProgram interface {
	// advance returns when the program has stored more, or has ended.
	advance()
	// expectation returns a check for a version of programDir that is taken after this call.
	expectation() func(dir string)
	// finish ends the background work, and checks that all it has reported is there.
	finish()
	// runShort does more work, during which it starts a shortage and ends it again.
	runShort(start func() (relieve func()))
}

// programScene is a program with its fork.
type programScene struct {
	*randomRun
	program      randomProgram
	fork, parent *randomDrive
}

// interruption is a command that strikes while a program works.
type interruption func(*programScene)

var interruptions = []interruption{
	(*programScene).rollBack,
	(*programScene).merge,
	(*programScene).forkAgain,
	func(s *programScene) { s.moveFamily(s.fork) },
}

// interrupt starts a program in a new fork of d, and lets each interruption strike, and some faults if they cannot fail the program.
func (r *randomRun) interrupt(d *randomDrive, survivesFaults bool, start func(*randomRun, *randomDrive) randomProgram) {
	s := &programScene{randomRun: r, fork: r.forkOf(d), parent: d}
	noError(r.t, os.Mkdir(s.fork.mounts[0]+programDir, 0o755))
	s.program = start(r, s.fork)
	r.spared = !survivesFaults
	for _, strike := range shuffled(r, r.interruptions) {
		s.program.advance()
		strike(s)
		if survivesFaults && r.IntN(len(r.interruptions)) == 0 {
			r.aimNextFault(s.fork, true)()
		}
	}
	r.spared = false
	s.program.finish()
	for _, shortage := range shuffled(r, r.shortages) {
		s.program.runShort(func() func() { return shortage(r, s.fork) })
	}
	for _, side := range []*randomDrive{s.fork, d} {
		noError(r.t, os.RemoveAll(side.mounts[0]+programDir))
	}
	r.check(s.fork)
	r.discard(s.fork)
}

func (s *programScene) checkVersion(version string, check func(dir string)) {
	s.t.Helper()
	dir := s.c.Mount(version, s.newName("mount"))
	check(dir + programDir)
	s.do("umount", dir)
}

// rollBack goes back to a snapshot from the middle of the work. That is refused if it would change a file in use.
func (s *programScene) rollBack() {
	name, check := s.newName("snapshot"), s.program.expectation()
	s.doUnderFault(s.fork, "drive", "snapshot", s.fork.name, name)
	s.program.advance()
	result := s.c.Run("drive", "rollback", s.fork.name, "--at", name)
	s.t.Log(result)
	if result.Code != 0 && !strings.Contains(result.Stderr, "in use") {
		s.t.Fatal(result)
	}
	s.checkVersion(fmt.Sprint(s.fork.name, "@", name), check)
}

func (s *programScene) forkAgain() {
	name, check := s.newName("fork"), s.program.expectation()
	s.doUnderFault(s.fork, "drive", "fork", s.fork.name, name)
	s.checkVersion(name, check)
	s.do("drive", "delete", name)
}

func (s *programScene) merge() {
	check := s.program.expectation()
	s.doUnderFault(s.fork, "drive", "merge", s.fork.name)
	check(s.parent.mounts[1] + programDir)
}

// backgroundLoop repeats a step, which must not fail.
type backgroundLoop struct {
	r        *randomRun
	steps    atomic.Int64
	stopping chan struct{}
	result   chan error
}

// stepPause keeps a loop from using a whole processor.
const stepPause = 200 * time.Millisecond

func (r *randomRun) repeat(step func() error) *backgroundLoop {
	l := &backgroundLoop{r: r, stopping: make(chan struct{}), result: make(chan error, 1)}
	go func() {
		var err error
		for stopped := false; err == nil && !stopped; l.steps.Add(1) {
			err = step()
			select {
			case <-time.After(stepPause):
			case <-l.stopping:
				stopped = true
			case <-r.t.Context().Done():
				stopped = true
			}
		}
		l.result <- err
	}()
	return l
}

// advance waits for a whole step.
func (l *backgroundLoop) advance() {
	l.r.t.Helper()
	want := l.steps.Load() + 2
	l.r.c.Eventually("progress of the program", func() bool { return len(l.result) > 0 || l.steps.Load() >= want })
	if len(l.result) > 0 {
		l.r.t.Fatal(<-l.result)
	}
}

func (l *backgroundLoop) stop() {
	l.r.t.Helper()
	close(l.stopping)
	noError(l.r.t, <-l.result)
}
