package guest

import (
	"maps"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"

	"agentdrive/controlplane/guest/process"
	"agentdrive/controlplane/node"
)

// entrypointState is what the host needs to supervise the image's command.
type entrypointState struct {
	attempted atomic.Bool
	reading   sync.Mutex // held while output is sent; guards sent
	sent      process.Cursor
}

func (h *Handler) entrypointStatus(c *call) error {
	status := node.CommandStatus{Absent: h.entry.attempted.Load()}
	if port, unset := strconv.Atoi(os.Getenv("PORT")); unset == nil { // only servers need this
		open, err := h.listening(c.r.Context(), port)
		if err != nil {
			return err
		}
		status.Ports = slices.Sorted(maps.Keys(open))
	}
	if p, err := h.processes.Find(entrypoint); err == nil {
		status.Absent, status.Started, status.Exited = false, true, !isOpen(p.Ended())
		status.ExitCode = p.Info().ExitCode
	}
	return c.reply(status)
}

// entrypointOutput continues where its last call ended, so that a restarted
// control plane stores no line twice.
func (h *Handler) entrypointOutput(c *call) error {
	p, err := h.processes.Find(entrypoint)
	if err != nil {
		return err
	}
	h.entry.reading.Lock()
	defer h.entry.reading.Unlock()
	out := &lines{stream: newStream(c)}
	// Errors mean that the host has disconnected.
	_ = followFrom(c.r.Context(), p, &h.entry.sent, out, h.cfg.Keepalive)
	for s, rest := range out.rest {
		if len(rest) > 0 {
			_ = out.end(process.Stream(s))
		}
	}
	return nil
}
