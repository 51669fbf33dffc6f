package copying

import (
	"slices"
	"testing"
	"testing/synctest"

	"agentdrive/fuseclient/transfer"
	"agentdrive/internal/errs"
)

func TestCopyAcrossSessions(t *testing.T) {
	lost, away, refused := transfer.ErrSessionLost, errs.E("", errs.Unavailable, "", nil), errs.E("", errs.Refused, "", nil)
	for name, results := range map[string][]error{
		"long outage":                slices.Concat([]error{lost}, slices.Repeat([]error{away}, 1000), []error{lost, nil}),
		"never connected":            {away},
		"revoked":                    {lost, refused},
		"every session ends at once": slices.Repeat([]error{lost}, maxBriefSessions),
	} {
		synctest.Test(t, func(t *testing.T) {
			calls := 0
			err := AcrossSessions(t.Context(), func() error { calls++; return results[calls-1] }, func(bool) {})
			if calls != len(results) || err != results[calls-1] {
				t.Errorf("%s: %v after %d attempts", name, err, calls)
			}
		})
	}
}
