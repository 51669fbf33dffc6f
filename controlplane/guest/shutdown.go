package guest

import (
	"context"
	"os"
	"slices"
	"strconv"
	"syscall"
	"time"

	"agentdrive/controlplane/guest/process"
	"agentdrive/internal/retry"
)

// Close sends each process one SIGTERM, and kills those that still run when ctx ends or
// Config.Grace is over. A program keeps that time even if the shell that started it has exited.
func (h *Handler) Close(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, h.cfg.Grace)
	defer cancel()
	h.monitors.close()
	h.terminals.Close()
	unsignaled := otherGroups()
	for _, p := range h.processes.List() {
		if p.Stop() == nil { // it is not started again
			delete(unsignaled, p.Info().Pid)
		}
	}
	for group := range unsignaled {
		_ = syscall.Kill(-group, syscall.SIGTERM) // it may have ended
	}
	for h.anyRuns() && retry.Sleep(ctx, 20*time.Millisecond) == nil {
	}
	for _, p := range h.processes.List() {
		_ = p.Kill() // likewise
	}
}

func (h *Handler) anyRuns() bool {
	return slices.ContainsFunc(h.processes.List(), func(p *process.Process) bool { return !p.Abandoned() }) || len(otherGroups()) > 0
}

// otherGroups returns the sandbox's process groups, including those of daemons. It finds
// none unless this is the first process, because it would see those of strangers.
func otherGroups() map[int]bool {
	if os.Getpid() != 1 {
		return nil
	}
	groups := map[int]bool{}
	entries, _ := os.ReadDir("/proc") // without it, only the API's processes are known
	for _, e := range entries {
		if pid, err := strconv.Atoi(e.Name()); err == nil {
			if group, err := syscall.Getpgid(pid); err == nil && group > 1 {
				groups[group] = true
			}
		}
	}
	return groups
}
