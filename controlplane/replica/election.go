// Package replica lets several control plane processes serve one cluster. One is
// elected in a record of Raft group 0 and runs the services. The others forward
// API requests to it, and serve the gateway with its help.
//
// Timeouts only decide when an election starts. Safety comes from Term.Check: a
// leader confirms its term before each write and each change to a workload.
//
// This package is not a supported API.
package replica

import (
	"context"
	"encoding/json"
	"log/slog"
	"sync"
	"time"

	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

const (
	recordKey = "controlplane/leader"
	// DefaultTTL leaves time for the new leader to start within 5 s.
	DefaultTTL = 3 * time.Second
)

// Member describes a replica.
type Member struct {
	// ID is that of its data directory, which only one process can use at a time.
	ID string `json:"id"`
	// Site names the place where its workloads run. A replica of another site would
	// not see them, and would start them all again, so it is never elected.
	Site    string `json:"site"`
	Host    string `json:"host"`
	Address string `json:"address,omitempty"` // of its peer listener
	// Gateway is a digest of the settings that a follower needs to serve gateway requests
	// for this replica. It is empty if none can.
	Gateway string `json:"gateway,omitempty"`
}

// Leader is the record of the election. Its ID is empty before the first term, and after Vacate.
type Leader struct {
	Member
	Term     uint64 `json:"term"`
	Resigned bool   `json:"resigned,omitempty"`

	revision uint64
}

// Election is one replica's part in the election.
type Election struct {
	Records kernel.Records
	Self    Member
	// TakeOver makes this replica the leader at once, even if it is of another site.
	TakeOver bool
	// TTL is how long a leader may fail to renew its record. Zero is for a site
	// with only one replica: nothing is renewed, and nobody takes over.
	TTL time.Duration
	// Stalled, if set, reports that this replica cannot work, for example because its disk hangs. It then
	// neither renews its term nor takes a vacant one, so that another replica of the site leads.
	Stalled func() bool
	Log     *slog.Logger

	mu      sync.Mutex
	leader  Leader
	current context.Context // ends when leader is replaced without having resigned
	depose  context.CancelFunc
}

func (e *Election) isStalled() bool { return e.Stalled != nil && e.Stalled() }

func (e *Election) read(ctx context.Context) (l Leader, err error) {
	rec, err := e.Records.Get(ctx, recordKey)
	if errs.Is(err, errs.NotExist) {
		return l, nil
	} else if err != nil {
		return l, err
	}
	if err := json.Unmarshal(rec.Value, &l); err != nil {
		return l, errs.E("replica.read", errs.Corrupt, "record "+recordKey, err)
	}
	l.revision = rec.Revision
	return l, nil
}

func (e *Election) write(ctx context.Context, l Leader) error {
	value, err := json.Marshal(l)
	if err == nil {
		_, err = e.Records.Put(ctx, recordKey, value, l.revision)
	}
	return err
}

func (e *Election) observe(l Leader) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if l.Term != e.leader.Term {
		if e.depose != nil && !e.leader.Resigned {
			e.depose()
		}
		e.current, e.depose = context.WithCancel(context.Background())
		e.Log.Info("control plane leader", "term", l.Term, "host", l.Host, "self", l.ID == e.Self.ID, "same_site", l.Site == e.Self.Site)
	}
	e.leader = l
}

// Leader returns the last leader that this replica saw; its Term is 0 if none.
func (e *Election) Leader() Leader {
	l, _ := e.follow()
	return l
}

func (e *Election) follow() (Leader, context.Context) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.leader, e.current
}

// Campaign follows the leader until this replica is elected or ctx ends. Call
// Term.Hold next.
func (e *Election) Campaign(ctx context.Context) (*Term, error) {
	poll := DefaultTTL / 15
	if e.TTL != 0 {
		poll = e.TTL / 15
	}
	var revision uint64
	for renewed := time.Now(); ; {
		asked := time.Now()
		l, err := e.read(ctx)
		if err != nil && (ctx.Err() != nil || errs.Is(err, errs.Corrupt)) {
			return nil, err
		}
		// While the metadata servers made us wait, the leader could not renew either.
		if err != nil || l.revision != revision || time.Since(asked) > e.TTL/2 {
			revision, renewed = l.revision, time.Now()
		}
		vacant := e.TTL != 0 && l.Site == e.Self.Site && (l.Resigned || time.Since(renewed) >= e.TTL) && !e.isStalled()
		switch {
		case err != nil:
			e.Log.Warn("cannot read the control plane's leader; will retry", "err", err)
		case e.TTL == 0 && l.Member == e.Self: // no write, so that it can restart on a full disk
			e.observe(l)
			return &Term{Number: l.Term, election: e, lost: make(chan struct{})}, nil
		case l.ID == "" || l.ID == e.Self.ID && l.Site == e.Self.Site || vacant || e.TakeOver:
			next := Leader{Member: e.Self, Term: l.Term + 1, revision: l.revision}
			if err := e.write(ctx, next); err == nil {
				e.observe(next)
				return &Term{Number: next.Term, election: e, lost: make(chan struct{})}, nil
			} else if !errs.Is(err, errs.Again) && !errs.Is(err, errs.Exist) && ctx.Err() == nil {
				e.Log.Warn("cannot become the control plane's leader; will retry", "err", err)
				_ = retry.Sleep(ctx, time.Second)
			}
		default:
			e.observe(l)
		}
		if retry.Sleep(ctx, poll) != nil {
			return nil, errs.E("replica.campaign", errs.Canceled, "", ctx.Err())
		}
	}
}
