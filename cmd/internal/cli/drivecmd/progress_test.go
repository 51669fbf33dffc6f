package drivecmd

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/meter"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
)

func TestTimeoutCountsFromTheLastProgress(t *testing.T) {
	for name, c := range map[string]struct {
		report func(n uint64) meta.Progress
		kind   errs.Kind // of the error
		shown  string
	}{
		"advances": {report: func(n uint64) meta.Progress { return meta.Progress{Staged: 200, Applied: n} }, shown: "applying the changes: 50 %"},
		"stalls":   {func(n uint64) meta.Progress { return meta.Progress{Read: min(n, 9)} }, errs.Timeout, "9 records read"},
		"silent":   {func(uint64) meta.Progress { return meta.Progress{} }, errs.Timeout, "waiting for the servers"},
		"blocked":  {func(n uint64) meta.Progress { return meta.Progress{Read: n, Obstacle: "a lock"} }, errs.Busy, "waiting for programs"},
	} {
		synctest.Test(t, func(t *testing.T) {
			var screen strings.Builder
			a, limit, asked := &cli.App{Stderr: &screen, Terminal: true}, newIdleLimit(t.Context(), 5*time.Second), uint64(0)
			defer limit.stop()
			ask := func(context.Context) (meta.Progress, error) {
				asked++
				return c.report(asked), nil
			}
			err := followWith(a, limit, ask, func() error {
				if retry.Sleep(limit, time.Minute) != nil {
					return errs.E("", errs.Canceled, "", nil)
				}
				return nil
			})
			if (err == nil) != (name == "advances") || err != nil && !errs.Is(err, c.kind) {
				t.Errorf("%s: %v", name, err)
			}
			if text := screen.String(); !strings.Contains(text, c.shown) || strings.Contains(text, ", 1s") || !strings.HasSuffix(text, meter.EraseLine) {
				t.Errorf("%s: the terminal shows %q", name, text)
			}
		})
	}
}
