package process

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"agentdrive/controlplane/guest/children"
	"agentdrive/controlplane/internal/oom"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

// Pauses before a failed process is started again: they double, so that a
// command that cannot work does not eat the sandbox's processor.
const (
	firstPause = 50 * time.Millisecond
	maxPause   = 10 * time.Second
)

// startFailed is the exit code of what could not be started.
const startFailed = 127

// Process is one command, with its restarts.
type Process struct {
	manager  *Manager
	log      *Log
	ended    chan struct{} // closed when the status is final
	unwanted chan struct{} // closed, under mu, when it must not start again

	mu      sync.Mutex // guards all below
	info    Info
	pids    []int     // of all starts, oldest first
	verdict Status    // what Stop, Kill or the timeout make of the next end; "" is its own end
	open    []*output // pipes that somebody can still write to
	reaped  bool      // the latest start has exited, and another may follow
	stdin   *os.File
	timeout *time.Timer
}

// Info returns the state of p.
func (p *Process) Info() Info {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.info
}

// Log is the output of p. It grows after the end of p while something that p
// left in the background writes to it.
func (p *Process) Log() *Log { return p.log }

// Ended is closed when p has ended for good and its own output is in the log.
func (p *Process) Ended() <-chan struct{} { return p.ended }

// Abandoned reports whether p has ended and nothing that it started can write
// to its output any more.
func (p *Process) Abandoned() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.info.Status != Running && len(p.open) == 0
}

func (p *Process) over() bool { return p.Info().Status != Running }

func (p *Process) hadPid(pid int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Contains(p.pids, pid)
}

// run is one start of the command.
type run struct {
	child    *children.Child
	outputs  []*output
	oomKills int // in the sandbox before this run
}

// start launches the command and everything that watches over it.
func (p *Process) start() error {
	first, err := p.launch()
	if err != nil {
		return err
	}
	p.watch(first)
	return nil
}

// watch enforces the timeout and supervises r; nil means that a restart is due.
func (p *Process) watch(r *run) {
	if info := p.Info(); info.Timeout > 0 {
		p.mu.Lock()
		p.timeout = time.AfterFunc(time.Until(info.StartedAt.Add(info.Timeout)), func() {
			p.mu.Lock()
			p.info.TimedOut = p.info.Status == Running
			p.mu.Unlock()
			_ = p.Kill() // an error: it ended by itself
		})
		p.mu.Unlock()
	}
	go p.supervise(r)
}

// launch starts the command once.
func (p *Process) launch() (*run, error) {
	spec := p.Info().Spec
	cmd, err := spec.command(p.manager.shell)
	if err != nil {
		return nil, err
	}
	r := &run{oomKills: oom.Kills("/")}
	var theirs []*os.File // our copies of the child's ends
	defer func() {
		for _, f := range slices.Concat(theirs, cmd.ExtraFiles) {
			f.Close()
		}
	}()
	for _, s := range []Stream{Stdout, Stderr} {
		read, write, err := os.Pipe()
		if err != nil {
			r.discard()
			return nil, errs.E("process.start", errs.IO, "", err)
		}
		r.outputs = append(r.outputs, &output{stream: s, file: read, onOutput: spec.OnOutput, drained: make(chan struct{})})
		theirs = append(theirs, write)
		if err := spec.User.own(write); err != nil {
			r.discard()
			return nil, errs.E("process.start", errs.IO, "", err)
		}
	}
	cmd.Stdout, cmd.Stderr = theirs[Stdout], theirs[Stderr]
	var input *os.File
	if spec.Stdin {
		read, write, err := os.Pipe()
		if err != nil {
			r.discard()
			return nil, errs.E("process.start", errs.IO, "", err)
		}
		theirs = append(theirs, read)
		cmd.Stdin, input = read, write
	}
	child, err := p.manager.children.Start(cmd)
	if err != nil {
		r.discard()
		if input != nil {
			input.Close()
		}
		return nil, err
	}
	r.child = child
	sacrifice(child.Pid())
	p.launched(r, input)
	return r, nil
}

// sacrifice makes the kernel end pid and its descendants, not this program and
// with it the whole sandbox, when memory is short.
func sacrifice(pid int) {
	// An error: it has ended, or the sandbox forbids it; then size decides.
	_ = os.WriteFile(fmt.Sprintf("/proc/%d/oom_score_adj", pid), []byte("500"), 0)
}

func (r *run) discard() {
	for _, o := range r.outputs {
		o.file.Close()
	}
}

// launched records a start and begins to read its output.
func (p *Process) launched(r *run, input *os.File) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.info.Pid, p.reaped = r.child.Pid(), false
	p.pids = append(p.pids, r.child.Pid())
	if len(p.pids) > 100 { // started again and again
		p.pids = slices.Delete(p.pids, 1, 2) // the first is what the client was told
	}
	if p.stdin != nil {
		p.stdin.Close()
	}
	p.stdin = input
	p.readLocked(r.outputs)
	// Stop or Kill may have come between two starts.
	if p.verdict != "" {
		signalSession(p.info.Pid, syscall.SIGKILL)
	}
}

func (p *Process) readLocked(outputs []*output) {
	p.open = append(p.open, outputs...)
	for _, o := range outputs {
		go func() {
			o.copyTo(p)
			p.mu.Lock()
			defer p.mu.Unlock()
			p.open = slices.DeleteFunc(p.open, func(other *output) bool { return other == o })
		}()
	}
}

// supervise waits for the end, and starts the command again when that is
// wanted.
func (p *Process) supervise(r *run) {
	code := startFailed
	backoff := retry.Backoff{Min: firstPause, Max: maxPause}
	for restarts := 0; ; restarts++ {
		if r != nil {
			code = p.reap(r)
			if p.over() {
				return
			}
		}
		select {
		case <-time.After(backoff.Delay(restarts)):
		case <-p.unwanted:
			p.finish(code)
			return
		}
		var err error
		p.manager.changing.RLock()
		r, err = p.launch()
		p.manager.changing.RUnlock()
		if err != nil {
			p.note("restart failed: " + err.Error())
			p.finish(code)
			return
		}
	}
}

// reap waits for the exit code of r, and finishes p unless it starts again.
func (p *Process) reap(r *run) int {
	r.child.AwaitExit()
	for _, o := range r.outputs {
		o.drain()
	}
	p.manager.changing.RLock()
	defer p.manager.changing.RUnlock()
	code := exitCode(r.child.Wait())
	p.noteOOM(code != 0 && oom.Kills("/") > r.oomKills)
	if !p.again(code) {
		p.finish(code)
	}
	return code
}

// noteOOM explains a failure during which the kernel has killed a process. The kernel does not say which process.
func (p *Process) noteOOM(killed bool) {
	p.mu.Lock()
	killed = killed && p.verdict == ""
	p.info.OutOfMemory = killed
	p.mu.Unlock()
	if killed {
		p.note("The sandbox ran out of memory, and a process was killed. Its files in /tmp and /dev/shm count as memory")
	}
}

// again decides whether a command that ended with code starts once more, and
// counts it.
func (p *Process) again(code int) bool {
	p.mu.Lock()
	spec, count := p.info.Spec, p.info.Restarts+1
	if code == 0 || p.verdict != "" || !spec.Restart || spec.MaxRestarts >= 0 && count > spec.MaxRestarts {
		p.mu.Unlock()
		return false
	}
	p.info.Restarts, p.reaped = count, true
	p.mu.Unlock()
	limit := "unlimited"
	if spec.MaxRestarts >= 0 {
		limit = fmt.Sprint(spec.MaxRestarts)
	}
	p.note(fmt.Sprintf("Process exited with code %d. Attempting restart %d/%s", code, count, limit))
	return true
}

// finish makes the status final.
func (p *Process) finish(code int) {
	p.mu.Lock()
	p.info.ExitCode, p.info.EndedAt = code, time.Now()
	switch {
	case p.verdict != "":
		p.info.Status = p.verdict
	case code == 0:
		p.info.Status = Completed
	default:
		p.info.Status = Failed
	}
	if p.timeout != nil {
		p.timeout.Stop()
	}
	if p.stdin != nil {
		p.stdin.Close()
		p.stdin = nil
	}
	p.mu.Unlock()
	close(p.ended)
}

// note writes a line of our own into the error output.
func (p *Process) note(text string) { p.log.write(Stderr, []byte("["+text+"]\n")) }

// exitCode is the shell's way to put the end of a process into one number.
func exitCode(state *os.ProcessState, err error) int {
	if err != nil {
		return 255
	}
	if status, ok := state.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		return 128 + int(status.Signal())
	}
	return state.ExitCode()
}

// Stop asks the whole session to end (SIGTERM); errs.NotExist if nothing of it
// runs. It does not wait.
func (p *Process) Stop() error { return p.end(Stopped, syscall.SIGTERM) }

// Kill ends the whole session at once; errs.NotExist if nothing of it runs. It
// does not wait.
func (p *Process) Kill() error { return p.end(Killed, syscall.SIGKILL) }

func (p *Process) end(verdict Status, sig syscall.Signal) error {
	p.mu.Lock()
	wasRunning := p.info.Status == Running
	if wasRunning {
		if p.verdict == "" {
			close(p.unwanted)
		}
		p.verdict = verdict
	}
	p.mu.Unlock()
	// Between two restarts there is nothing to signal, and the verdict alone ends it.
	if !p.signal(sig) && !wasRunning && p.over() {
		return errs.E("process.end", errs.NotExist, fmt.Sprintf("process '%s' is not running", p.Info().Name), nil)
	}
	return nil
}

// signal reaches the session of p and reports whether anybody was there. When the
// shell has ended, its number may belong to somebody else one day; while its
// output is open, something that it started still lives.
func (p *Process) signal(sig syscall.Signal) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.info.Status != Running && len(p.open) == 0 {
		return false
	}
	return signalSession(p.info.Pid, sig)
}

// WriteStdin passes data on; each call's data stays together. Without an open
// input it is errs.Expired. A process that does not read holds the caller
// up until it reads or ends.
func (p *Process) WriteStdin(data []byte) error {
	p.mu.Lock()
	input := p.stdin
	p.mu.Unlock()
	if input == nil {
		return errs.E("process.stdin", errs.Expired, "the process has no open input", nil).
			WithHint("start it with stdin: true")
	}
	if _, err := input.Write(data); err != nil {
		if errors.Is(err, syscall.EPIPE) || errors.Is(err, os.ErrClosed) {
			return errs.E("process.stdin", errs.Expired, "the process has closed its input", err)
		}
		return errs.E("process.stdin", errs.IO, "", err)
	}
	return nil
}

// CloseStdin ends the input of p. It may be called again.
func (p *Process) CloseStdin() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.stdin != nil {
		p.stdin.Close()
		p.stdin = nil
	}
}
