//go:build linux

package bindexec

import (
	"io"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// ignoredAtStart has the signals that this program's parent may have set to be ignored, as nohup
// does. It is read before main installs its handlers.
var ignoredAtStart = map[os.Signal]bool{unix.SIGHUP: signal.Ignored(unix.SIGHUP), unix.SIGINT: signal.Ignored(unix.SIGINT)}

// relay gives the command each signal once. A signal for the whole process group, such as Ctrl-C, has
// already reached the command, and many programs quit at a second one. Go does not say where a signal
// came from, so a witness waits in the same group: a signal that has killed it was for the group.
type relay struct {
	signals  chan os.Signal
	witness  *exec.Cmd          // nil if it could not be started; then all signals are passed on
	input    io.Closer          // of the witness
	forGroup map[os.Signal]bool // has killed a witness, and is still to arrive in signals
}

func newRelay() *relay {
	r := &relay{signals: make(chan os.Signal, 16), forGroup: map[os.Signal]bool{}}
	for _, sig := range []os.Signal{unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGTERM, unix.SIGUSR1, unix.SIGUSR2, unix.SIGALRM} {
		if ignoredAtStart[sig] {
			signal.Ignore(sig) // the command inherits that
		} else {
			signal.Notify(r.signals, sig)
		}
	}
	r.startWitness()
	return r
}

func (r *relay) startWitness() {
	cmd := exec.Command("cat")
	cmd.Dir = "/"
	input, err := cmd.StdinPipe()
	if err != nil || cmd.Start() != nil {
		return
	}
	// SIGQUIT shall leave no core file. Unlike 0, a limit of 1 also holds for a core_pattern that is a pipe.
	_ = unix.Prlimit(cmd.Process.Pid, unix.RLIMIT_CORE, &unix.Rlimit{Cur: 1, Max: 1}, nil)
	r.witness, r.input = cmd, input
}

// endWitness returns the signal that has killed the witness, if any.
func (r *relay) endWitness() os.Signal {
	cmd := r.witness
	if cmd == nil {
		return nil
	}
	r.witness = nil
	_ = r.input.Close()
	_ = cmd.Process.Signal(unix.SIGCONT) // after Ctrl-Z, only this process may have been continued
	_ = cmd.Wait()
	if cmd.ProcessState == nil {
		return nil
	}
	return cmd.ProcessState.Sys().(syscall.WaitStatus).Signal()
}

func (r *relay) pass(sig os.Signal, to *os.Process) {
	r.forGroup[r.endWitness()] = true
	r.startWitness()
	if !r.forGroup[sig] {
		_ = to.Signal(sig) // the command may have ended
	}
	delete(r.forGroup, sig)
}

// stop leaves the signals caught, so that a hangup does not keep the caller from saving the command's work.
func (r *relay) stop() { r.endWitness() }

// ExitCode returns the exit code that a shell reports for a status. If the command was killed by a
// signal that also kills a Go program quietly, ExitCode ends this process by that signal instead:
// a shell leaves its loop only if Ctrl-C has killed the child.
func ExitCode(status syscall.WaitStatus) int {
	if !status.Signaled() {
		return status.ExitStatus()
	}
	switch sig := status.Signal(); sig {
	case unix.SIGHUP, unix.SIGINT, unix.SIGTERM, unix.SIGKILL:
		signal.Reset(sig)
		_ = unix.Kill(os.Getpid(), sig)
		time.Sleep(time.Second) // another thread takes the signal, unless it is ignored
	}
	return 128 + int(status.Signal())
}
