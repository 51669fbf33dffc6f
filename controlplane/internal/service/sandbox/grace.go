package sandbox

import (
	"syscall"
	"time"

	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
)

const (
	drainPoll       = 250 * time.Millisecond
	maxGraceSeconds = 3600
)

// draining sends SIGTERM to the processes of a sandbox that has a termination grace
// period, and reports whether to wait for them. It does not block a reconcile worker.
func (s *Service) draining(r *resource) bool {
	agent, ok := s.Agent.(node.Signaler)
	if !ok || r.Spec.GraceSeconds == 0 || r.Status.Instance == 0 || r.Phase == Archived {
		return false
	}
	var sig syscall.Signal
	if r.Status.Signaled.IsZero() {
		r.Status.Signaled, sig = time.Now().UTC(), syscall.SIGTERM
	}
	left, err := agent.Signal(instance(r, r.Status.Instance), sig)
	if err != nil {
		r.Note(kernel.Event{Type: "error", Message: "cannot terminate gracefully: " + err.Error()})
	}
	return left > 0 && time.Since(r.Status.Signaled) < time.Duration(r.Spec.GraceSeconds)*time.Second
}

// endsProcesses reports whether the next step for r ends its processes. An archive of files
// gives them their grace period before the save, and one with memory keeps them.
func endsProcesses(r *resource) bool {
	if a := r.Spec.Archive; a.active() {
		return a.Saved.IsZero() && r.Status.Isolation != node.IsolationVM
	}
	return r.Status.Build != r.Spec.Build
}
