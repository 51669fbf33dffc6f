package guest

import (
	"bytes"
	"context"
	"encoding/json"
	"time"

	"agentdrive/controlplane/guest/process"
	"agentdrive/internal/remote"
)

// AttachedStream is the media type with which a client of POST /process receives every byte of output.
const AttachedStream = remote.AttachedStream

// attachedOutput is an output event of an AttachedStream.
type attachedOutput struct {
	Type  string `json:"type"`
	Bytes []byte `json:"bytes"`
}

// attach sends the output of the process that spec describes to the returned
// channel, until ctx ends. The channel is unbuffered, so all output has been
// received by the time the process counts as ended.
func attach(ctx context.Context, spec *process.Spec) <-chan attachedOutput {
	output, detached := make(chan attachedOutput), ctx.Done()
	spec.OnOutput = func(s process.Stream, data []byte) {
		select {
		case output <- attachedOutput{s.String(), bytes.Clone(data)}:
		case <-detached:
		}
	}
	return output
}

// streamAttached sends output and then the result. If the client disconnects,
// the process keeps running with its standard input closed.
func (h *Handler) streamAttached(c *call, p *process.Process, output <-chan attachedOutput) {
	defer p.CloseStdin()
	c.w.Header().Set("Content-Type", AttachedStream)
	out := newStream(c)
	keepalive := time.NewTicker(h.cfg.ExecKeepalive)
	defer keepalive.Stop()
	var err error
	for err == nil && out.flush() == nil {
		select {
		case piece := <-output:
			err = out.json(piece)
		case <-keepalive.C:
			err = out.json(event{Type: "keepalive"})
		case <-c.r.Context().Done():
			return
		case <-p.Ended():
			sendResult(out, present(p, briefLogs))
			return
		}
	}
}

// sendResult ends a streaming execution.
func sendResult(out *stream, r processResponse) {
	result, err := json.Marshal(r)
	last := event{"result", string(result)}
	if err != nil {
		last = event{"error", err.Error()}
	}
	_ = out.json(last) // fails only if the client has disconnected
}
