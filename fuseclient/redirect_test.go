package fuseclient

import (
	"log/slog"
	"strings"
	"testing"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

// Meeting a follower is worth a warning only if it knows no leader.
func TestRedirectIsNoWarning(t *testing.T) {
	for leader, warns := range map[string]bool{"m2:1": false, "": true} {
		var log strings.Builder
		r := &runner{log: slog.New(slog.NewTextHandler(&log, nil)), changed: make(chan struct{})}
		c := core.New(core.Config{NewBlockID: newBlockID})
		c.Step(1, core.StreamUp{Stream: 1})
		for _, effect := range c.Step(2, core.FrameIn{Stream: 1, Frame: &meta.NotLeader{Address: leader}}) {
			if n, ok := effect.(core.Notice); ok {
				r.noticeLocked(n)
			}
		}
		if strings.Contains(log.String(), "WARN") != warns {
			t.Errorf("leader %q: log %q", leader, log.String())
		}
	}
}
