package copying

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/meter"
	"agentdrive/fuseclient/transfer"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

// A session that ends sooner than briefSession has not expired in an outage. After maxBriefSessions
// of those in a row, the servers would probably end the next one too.
const (
	briefSession     = 10 * time.Second
	maxBriefSessions = 5
)

// AcrossSessions repeats attempt while it loses its session. From then on it also waits for unreachable servers.
func AcrossSessions(ctx context.Context, attempt func() error, onWait func(waiting bool)) error {
	for brief, resuming := 0, false; ; resuming = true {
		began := time.Now().Round(0) // the monotonic clock stops while a laptop sleeps
		switch err := attempt(); {
		case errors.Is(err, transfer.ErrSessionLost):
			brief++
			if time.Since(began) > briefSession {
				brief = 0
			} else if brief == maxBriefSessions {
				return err
			}
		case resuming && (errs.Is(err, errs.Unavailable) || errs.Is(err, errs.Timeout)):
			onWait(true)
			if retry.Sleep(ctx, time.Second) != nil {
				return err
			}
		default:
			return err
		}
	}
}

// WaitNotice returns a function that tells the user when a copy starts or stops waiting.
func WaitNotice(a *cli.App) func(waiting bool) {
	var was atomic.Bool
	return func(waiting bool) {
		if was.Swap(waiting) == waiting {
			return
		}
		meter.Erase(a)
		if waiting {
			a.Note("agentdrive: the servers are unreachable; the copy waits for them (Ctrl-C stops it)")
		} else {
			a.Note("agentdrive: connected again; the copy continues")
		}
	}
}
