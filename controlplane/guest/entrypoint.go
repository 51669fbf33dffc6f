package guest

import (
	"context"
	"maps"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"agentdrive/controlplane/guest/process"
	"agentdrive/controlplane/node"
	"agentdrive/internal/retry"
)

// entrypointState is what the host needs to supervise the image's command.
type entrypointState struct {
	attempted atomic.Pointer[string]             // set after the attempt to start the command: why it failed, or ""
	dismiss   atomic.Pointer[context.CancelFunc] // ends the latest request for output
	reading   sync.Mutex                         // held while output is sent; guards sent
	sent      process.Cursor
}

func (e *entrypointState) noteAttempt(err error) {
	var failure string
	if err != nil {
		failure = err.Error()
	}
	e.attempted.Store(&failure)
}

func (h *Handler) entrypointStatus(c *call) error {
	var status node.CommandStatus
	if failure := h.entry.attempted.Load(); failure != nil {
		status.Absent, status.Failure = true, *failure
	}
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

// entrypointReady waits for the ready port of a command that could not start before its drives were mounted.
func (h *Handler) entrypointReady(c *call) error {
	ctx := c.r.Context()
	if os.Getenv(readyPortVariable) != "" {
		for h.entry.attempted.Load() == nil && retry.Sleep(ctx, portPoll) == nil {
		}
		h.awaitReadyPort(ctx)
	}
	return c.reply(struct{}{})
}

// entrypointOutput continues where its last call ended, so that a restarted
// control plane stores no line twice. It ends an earlier call, whose leader may have
// vanished without closing the connection.
func (h *Handler) entrypointOutput(c *call) error {
	p, err := h.processes.Find(entrypoint)
	if err != nil {
		return err
	}
	ctx, dismiss := context.WithCancel(c.r.Context())
	defer dismiss()
	if earlier := h.entry.dismiss.Swap(&dismiss); earlier != nil {
		(*earlier)()
	}
	h.entry.reading.Lock()
	defer h.entry.reading.Unlock()
	out := &lines{stream: newStream(c)}
	defer out.interruptOn(ctx)()
	// Errors mean that the host has disconnected.
	_ = followFrom(ctx, p, &h.entry.sent, out, h.cfg.Keepalive)
	for s, rest := range out.rest {
		if len(rest) > 0 {
			_ = out.end(process.Stream(s))
		}
	}
	return nil
}

// interruptOn fails writes once ctx ends. Call stop before the handler returns.
func (s *stream) interruptOn(ctx context.Context) (stop func()) {
	interrupted := make(chan struct{})
	cancel := context.AfterFunc(ctx, func() {
		defer close(interrupted)
		_ = s.ctl.SetWriteDeadline(time.Now()) // the connection may be closed
	})
	return func() {
		if !cancel() {
			<-interrupted
		}
	}
}
