package policy

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"agentdrive/controlplane/internal/call"
	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
)

const (
	ledgerPrefix = "token-usage/"
	// holdTTL is how long the reservations of a process outlive it.
	holdTTL = 30 * time.Second
)

// ledger is the record of one workload's tokens, shared by all replicas. Its
// methods are pure.
type ledger struct {
	// Windows has one count for each length of window; policies of equal length share it.
	Windows map[string]window `json:"windows"`
	// Holds has the reservations for the requests in flight, by account ID.
	Holds map[string]hold `json:"holds"`
}

type window struct {
	End  time.Time   `json:"end"`
	Used call.Tokens `json:"used"`
}

type hold struct {
	Tokens  call.Tokens `json:"tokens"`
	Expires time.Time   `json:"expires"`
}

func readLedger(ctx context.Context, records kernel.Records, key string) (l ledger, revision uint64, err error) {
	l = ledger{Windows: map[string]window{}, Holds: map[string]hold{}}
	record, err := records.Get(ctx, key)
	if errs.Is(err, errs.NotExist) {
		return l, 0, nil
	} else if err == nil {
		err = json.Unmarshal(record.Value, &l)
	}
	return l, record.Revision, err
}

// expire drops the windows that have ended, and charges the holds of dead
// processes in full: nobody knows what their requests used.
func (l *ledger) expire(now time.Time, own string) {
	maps.DeleteFunc(l.Windows, func(_ string, w window) bool { return !now.Before(w.End) })
	for id, h := range l.Holds {
		if id != own && now.After(h.Expires) {
			delete(l.Holds, id)
			l.charge(h.Tokens)
		}
	}
}

// open starts the windows of limits that have none.
func (l *ledger) open(limits []MaxTokens, now time.Time) {
	for _, m := range limits {
		if _, ok := l.Windows[m.window()]; !ok {
			l.Windows[m.window()] = window{End: m.end(now)}
		}
	}
}

func (l *ledger) charge(t call.Tokens) {
	for key, w := range l.Windows {
		l.Windows[key] = window{w.End, w.Used.Plus(t)}
	}
}

func (l *ledger) reserved() (sum call.Tokens) {
	for _, h := range l.Holds {
		sum = sum.Plus(h.Tokens)
	}
	return sum
}

// allows reports whether any of the limits has tokens left beyond extra.
func (l *ledger) allows(limits []MaxTokens, extra call.Tokens) bool {
	return slices.ContainsFunc(limits, func(m MaxTokens) bool { return !m.reached(l.Windows[m.window()].Used.Plus(extra)) })
}

// verdict is the outcome of asking for a reservation. If nothing is set, it
// depends on the requests in flight.
type verdict struct {
	admitted bool
	reset    time.Time // the limits are used up until then
	err      error
}

func (l *ledger) admit(id string, limits []MaxTokens, estimate call.Tokens) (v verdict) {
	switch {
	case l.allows(limits, l.reserved()):
		l.Holds[id] = hold{Tokens: l.Holds[id].Tokens.Plus(estimate)}
		v.admitted = true
	case !l.allows(limits, call.Tokens{}):
		for _, m := range limits {
			if end := l.Windows[m.window()].End; v.reset.IsZero() || end.Before(v.reset) {
				v.reset = end
			}
		}
	}
	return v
}
