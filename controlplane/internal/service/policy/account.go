package policy

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"agentdrive/controlplane/internal/call"
	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

const (
	// maxWait bounds how long a request waits for those in flight to settle.
	maxWait = time.Minute
	// settleWait bounds how long the end of a response waits for its count to be stored.
	settleWait = 5 * time.Second
)

// account is this process's writer of one ledger. It commits all waiting entries
// with one write, and exists only while it has entries or reservations.
type account struct {
	key, id string
	wake    chan struct{}
	queue   []*entry    // guarded by Service.mu
	held    call.Tokens // as last stored
	renewed time.Time   // when that was
}

// entry asks for a reservation of estimate or, if settles is set, replaces one by used.
type entry struct {
	limits         []MaxTokens
	estimate, used call.Tokens
	settles        bool
	done           chan verdict
}

func ledgerKey(workspace, place string) string { return ledgerPrefix + workspace + "/" + place }

// Reserve admits a request under the token policies of the workload at place. The
// caller must call settle once, with what the request used.
func (s *Service) Reserve(ctx context.Context, workspace, place string, policies []string, estimate call.Tokens) (settle func(call.Tokens), err error) {
	all, err := s.load(ctx, workspace, policies)
	if err != nil {
		return nil, err
	}
	limits, names := tokenLimits(all)
	if len(limits) == 0 {
		return func(call.Tokens) {}, nil
	}
	key := ledgerKey(workspace, place)
	settle = func(used call.Tokens) {
		select {
		case <-s.submit(key, &entry{limits: limits, estimate: estimate, used: used, settles: true}):
		case <-time.After(settleWait):
		}
	}
	canceled := errs.E("", errs.Canceled, "the client has disconnected", nil)
	for start := time.Now(); time.Since(start) < maxWait; {
		var v verdict
		done := s.submit(key, &entry{limits: limits, estimate: estimate})
		select {
		case v = <-done:
		case <-ctx.Done():
			go func() {
				if (<-done).admitted {
					settle(call.Tokens{})
				}
			}()
			return nil, canceled
		}
		switch {
		case v.admitted || v.err != nil:
			return settle, v.err
		case !v.reset.IsZero():
			return nil, &call.Refusal{
				Status: http.StatusTooManyRequests, Code: "POLICY_VIOLATION",
				RetryAfter: time.Until(v.reset), Action: "wait, or ask an administrator to raise the limit",
				Message: fmt.Sprintf("%s has reached the token limit of policy %s until %s", place, strings.Join(names, ", "), v.reset.Format(time.RFC3339)),
			}
		}
		if retry.Sleep(ctx, min(5*time.Millisecond+time.Since(start)/4, 250*time.Millisecond)) != nil {
			return nil, canceled
		}
	}
	return nil, &call.Refusal{
		Status: http.StatusTooManyRequests, Code: "TOO_MANY_REQUESTS", Retryable: true, RetryAfter: time.Second, Action: "try again, or set a lower max_tokens",
		Message: fmt.Sprintf("requests in flight have reserved all tokens that policy %s leaves to %s", strings.Join(names, ", "), place),
	}
}

func tokenLimits(policies []*resource) (limits []MaxTokens, names []string) {
	for _, p := range policies {
		if p.Spec.Type == typeTokens {
			limits, names = append(limits, p.Spec.MaxTokens), append(names, p.Name)
		}
	}
	return limits, names
}

func (s *Service) submit(key string, e *entry) <-chan verdict {
	e.done = make(chan verdict, 1)
	s.mu.Lock()
	defer s.mu.Unlock()
	a := s.accounts[key]
	if a == nil {
		a = &account{key: key, id: kernel.NewUID(), wake: make(chan struct{}, 1)}
		s.accounts[key] = a
		go s.write(a)
	}
	a.queue = append(a.queue, e)
	select {
	case a.wake <- struct{}{}:
	default:
	}
	return e.done
}

// write commits batches until the account is idle. An empty batch renews its hold.
func (s *Service) write(a *account) {
	var batch []*entry
	for {
		select {
		case <-a.wake:
		case <-time.After(holdTTL / 3):
		}
		s.mu.Lock()
		batch, a.queue = append(batch, a.queue...), nil
		s.mu.Unlock()
		verdicts, err := s.commit(a, batch)
		var retry []*entry
		for i, e := range batch {
			switch {
			case err == nil:
				e.done <- verdicts[i]
			case e.settles:
				retry = append(retry, e)
			default:
				e.done <- verdict{err: err}
			}
		}
		batch = retry
		s.mu.Lock()
		idle := len(batch)+len(a.queue) == 0 && a.held == call.Tokens{}
		if idle {
			delete(s.accounts, a.key)
		}
		s.mu.Unlock()
		if idle {
			return
		}
	}
}

// commit applies a batch by compare-and-set. It has no deadline: a write that was
// given up might still be applied, and would then be counted twice.
func (s *Service) commit(a *account, batch []*entry) ([]verdict, error) {
	for ctx := context.Background(); ; {
		l, revision, err := readLedger(ctx, s.Records, a.key)
		if err != nil {
			return nil, err
		}
		now, verdicts := time.Now(), make([]verdict, len(batch))
		l.expire(now, a.id)
		l.Holds[a.id] = hold{Tokens: a.held}
		for i, e := range batch {
			l.open(e.limits, now)
			if e.settles {
				l.Holds[a.id] = hold{Tokens: l.Holds[a.id].Tokens.Minus(e.estimate)}
				l.charge(e.used)
			} else {
				verdicts[i] = l.admit(a.id, e.limits, e.estimate)
			}
		}
		held := l.Holds[a.id].Tokens
		changed := slices.ContainsFunc(batch, func(e *entry) bool { return e.settles }) || held != a.held
		if !changed && (held == call.Tokens{} || now.Sub(a.renewed) < holdTTL/3) {
			return verdicts, nil // refusals cost no write
		}
		l.Holds[a.id] = (hold{held, now.Add(holdTTL)})
		if held == (call.Tokens{}) {
			delete(l.Holds, a.id)
		}
		value, _ := json.Marshal(l) // cannot fail for this type
		switch _, err := s.Records.Put(ctx, a.key, value, revision); {
		case err == nil:
			a.held, a.renewed = held, now
			return verdicts, nil
		case !errs.Is(err, errs.Again) && !errs.Is(err, errs.Exist) && !errs.Is(err, errs.NotExist):
			return nil, err
		}
	}
}

// Run removes the ledgers whose windows have all ended, once an hour.
func (s *Service) Run(ctx context.Context) {
	for {
		if retry.Sleep(ctx, time.Hour) != nil {
			return
		}
		// What fails is left to the next pass.
		for page, _ := s.Records.List(ctx, ledgerPrefix, "", 0); len(page) > 0; page, _ = s.Records.List(ctx, ledgerPrefix, page[len(page)-1].Key, 0) {
			for _, record := range page {
				var l ledger
				if json.Unmarshal(record.Value, &l) == nil {
					l.expire(time.Now(), "")
					if len(l.Windows)+len(l.Holds) == 0 {
						_ = s.Records.Delete(ctx, record.Key, record.Revision)
					}
				}
			}
		}
	}
}
