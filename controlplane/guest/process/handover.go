package process

import (
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/internal/oom"
)

// Saved is a process as one version of this program hands it to the next across
// exec. Later versions must keep reading this form.
type Saved struct {
	Info
	Pids    []int
	Verdict Status
	Reaped  bool
	Log     []Piece
	Outputs map[int]Stream // by inherited descriptor
	Input   int            // inherited descriptor; 0 if there is none
}

// Inherit returns a copy of a descriptor that stays open across exec.
func Inherit(c syscall.Conn) (copied int, err error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return 0, err
	}
	if closed := raw.Control(func(fd uintptr) { copied, err = unix.FcntlInt(fd, unix.F_DUPFD, 3) }); closed != nil {
		return 0, os.ErrClosed
	}
	return copied, err
}

// Inherited opens a descriptor from Inherit in the next program.
func Inherited(fd int) *os.File {
	syscall.CloseOnExec(fd)
	return os.NewFile(uintptr(fd), "inherited")
}

// Suspend stops collecting output and exit codes, so that they stay in the kernel,
// and calls exec with the state of all processes. If exec returns, all continues.
func (m *Manager) Suspend(exec func([]Saved) error) (err error) {
	m.changing.Lock()
	defer m.changing.Unlock()
	var inherited []int
	defer func() {
		for _, fd := range inherited {
			unix.Close(fd)
		}
	}()
	inherit := func(f *os.File) int {
		fd, failure := Inherit(f)
		if failure == nil {
			inherited = append(inherited, fd)
			return fd
		} else if failure != os.ErrClosed {
			err = failure
		}
		return 0
	}
	var all []Saved
	for _, p := range m.List() {
		p.mu.Lock()
		s := Saved{Info: p.info, Pids: p.pids, Verdict: p.verdict, Reaped: p.reaped, Outputs: map[int]Stream{}}
		s.Log, _, _ = p.log.Since(Cursor{})
		for _, o := range p.open {
			if fd := inherit(o.file); fd != 0 {
				s.Outputs[fd] = o.stream
			}
		}
		if p.stdin != nil {
			s.Input = inherit(p.stdin)
		}
		p.mu.Unlock()
		all = append(all, s)
	}
	if err != nil {
		return err
	}
	return exec(all)
}

// Resume takes over the processes that Suspend saved. It must be called before
// anything else is started or reaped.
func (m *Manager) Resume(all []Saved) {
	for _, s := range all {
		p := &Process{
			manager: m, log: newLog(m.logLimit), ended: make(chan struct{}), unwanted: make(chan struct{}),
			info: s.Info, pids: s.Pids, verdict: s.Verdict, reaped: s.Reaped,
		}
		for _, piece := range s.Log {
			p.log.write(piece.Stream, piece.Data)
		}
		if s.Input != 0 {
			p.stdin = Inherited(s.Input)
		}
		if s.Verdict != "" {
			close(p.unwanted)
		}
		r := &run{oomKills: oom.Kills("/")}
		for fd, stream := range s.Outputs {
			r.outputs = append(r.outputs, &output{stream: stream, file: Inherited(fd), drained: make(chan struct{})})
		}
		p.mu.Lock()
		p.readLocked(r.outputs)
		p.mu.Unlock()
		m.order = append(m.order, p)
		switch {
		case s.Status != Running:
			close(p.ended)
		case s.Reaped:
			p.watch(nil)
		default:
			r.child = m.children.Adopt(s.Pid)
			p.watch(r)
		}
	}
}
