package slots

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"agentdrive/controlplane/internal/call"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
	"agentdrive/internal/obs"
)

const (
	callTimeout = expiry / 3
	maxOutcomes = 1 << 15 // that wait for the leader
)

// Client is a follower's side.
type Client struct {
	Counters map[string]*obs.Counter // are added to the server's; set it before the first Renew

	leader    http.RoundTripper
	workloads node.Remote

	mu       sync.Mutex // guards the fields below, and those of slots; leaf
	held     map[string]*slot
	idle     map[Target][]*slot
	outcomes []call.Outcome
	dropped  int
	reported map[string]uint64 // the values of Counters at the last Renew
}

type slot struct {
	id       string
	instance Instance
	retires  time.Time
	renewed  time.Time
	orphaned bool
	cut      context.CancelFunc // of its latest request
}

// NewClient returns a client that needs regular calls of Renew. workloads is nil if only the leader reaches them.
func NewClient(leader http.RoundTripper, workloads node.Remote) *Client {
	return &Client{leader: leader, workloads: workloads, held: map[string]*slot{}, idle: map[Target][]*slot{}, reported: map[string]uint64{}}
}

func ask[R, Q any](ctx context.Context, c *Client, path string, q Q) (reply R, err error) {
	body, err := json.Marshal(q)
	if err != nil {
		return reply, err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://leader"+path, bytes.NewReader(body))
	if err != nil {
		return reply, err
	}
	res, err := c.leader.RoundTrip(req)
	if err != nil {
		return reply, err
	}
	defer res.Body.Close()
	if body, err = io.ReadAll(res.Body); err != nil {
		return reply, err
	} else if res.StatusCode != http.StatusOK {
		return reply, fmt.Errorf("status %d: %.200s", res.StatusCode, body)
	}
	err = json.Unmarshal(body, &reply)
	return reply, err
}

func (c *Client) take(ctx context.Context, q takeCall, cut context.CancelFunc) (*slot, error) {
	var reply takeReply
	var err error
	for range 2 { // the second waits for the next leader
		q.Slot = rand.Text()
		if reply, err = ask[takeReply](ctx, c, takePath, q); err != nil {
			go c.giveBack(q.Slot, call.Tokens{})
		}
		if err == nil || ctx.Err() != nil || errs.Is(err, errs.NotLeader) {
			break
		}
	}
	switch {
	case err != nil && ctx.Err() != nil:
		return nil, errs.E("", errs.Canceled, "the client has disconnected", nil)
	case err != nil:
		return nil, &call.Refusal{
			Status: http.StatusServiceUnavailable, Code: "INTERNAL_ERROR", Message: "the control plane's leader does not answer",
			Action: "try again", Retryable: true,
		}
	case reply.Refusal != nil:
		return nil, reply.Refusal
	case reply.Error != "":
		return nil, errs.E("", reply.Kind, reply.Error, nil)
	}
	s := &slot{id: q.Slot, instance: reply.Instance, renewed: time.Now(), cut: cut}
	if !reply.Retired && !q.Target.Once {
		s.retires = s.renewed.Add(Lifetime)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.held[s.id] = s
	return s, nil
}

func (c *Client) giveBack(id string, used call.Tokens) {
	c.mu.Lock()
	delete(c.held, id)
	c.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	_, _ = ask[struct{}](ctx, c, returnPath, returnCall{id, used}) // otherwise it expires
}

// reuse returns an idle slot, or nil.
func (c *Client) reuse(t Target, cut context.CancelFunc) *slot {
	c.mu.Lock()
	defer c.mu.Unlock()
	for n := len(c.idle[t]); n > 0; n-- {
		s := c.idle[t][n-1]
		c.idle[t] = c.idle[t][:n-1]
		if !c.retireLocked(s) {
			s.cut = cut
			return s
		}
	}
	return nil
}

// retireLocked gives back a slot without a request if its time is over.
func (c *Client) retireLocked(s *slot) bool {
	over := !time.Now().Before(s.retires)
	if over {
		go c.giveBack(s.id, call.Tokens{})
	}
	return over
}

// Reaches reports whether this replica can connect to workloads.
func (c *Client) Reaches() bool { return c.workloads != nil }

// Passes reports whether Serve can take a request to the API of a sandbox.
func (c *Client) Passes(r *http.Request) bool { return c.Reaches() && c.workloads.Passes(r) }

// Serve sends a request through a slot, and its response to the writer for that slot's
// instance. An error means that nothing was sent.
func (c *Client) Serve(t Target, r *http.Request, writer func(instance string) http.ResponseWriter) (err error) {
	ctx, cut := context.WithCancel(r.Context())
	defer cut()
	s := c.reuse(t, cut)
	if s == nil {
		if s, err = c.take(ctx, takeCall{Target: t}, cut); err != nil {
			return err
		}
	}
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if !c.retireLocked(s) {
			c.idle[t] = append(c.idle[t], s)
		}
	}()
	r = r.WithContext(ctx)
	if s.instance.Port != 0 {
		prefix, to := "/port/"+strconv.Itoa(s.instance.Port), *r.URL
		to.Path, to.RawPath = prefix+r.URL.Path, prefix+r.URL.EscapedPath()
		r.URL = &to
	}
	c.workloads.Serve(s.instance.ID, s.instance.Address, writer(s.instance.ID), r)
	return nil
}

// Reserve is Server.Reserve at the leader.
func (c *Client) Reserve(ctx context.Context, workspace, place string, policies []string, estimate call.Tokens) (settle func(call.Tokens), err error) {
	s, err := c.take(ctx, takeCall{Reservation: &Reservation{workspace, place, policies, estimate}}, originOf(ctx).Cut)
	if err != nil {
		return nil, err
	}
	return func(used call.Tokens) { c.giveBack(s.id, used) }, nil
}

// Record keeps an outcome for the next Renew.
func (c *Client) Record(o call.Outcome) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.outcomes) < maxOutcomes {
		c.outcomes = append(c.outcomes, o)
	} else {
		c.dropped++
	}
}

func (c *Client) takeCountsLocked() map[string]uint64 {
	counts := map[string]uint64{}
	for name, counter := range c.Counters {
		if now := counter.Value(); now > c.reported[name] {
			counts[name], c.reported[name] = now-c.reported[name], now
		}
	}
	return counts
}

// Renew gives back old slots, renews the others and delivers outcomes. It cuts the requests
// that no leader counts any more. Its error says how many outcomes are lost.
func (c *Client) Renew() error {
	c.mu.Lock()
	for t, list := range c.idle {
		c.idle[t] = slices.DeleteFunc(list, c.retireLocked)
		if len(c.idle[t]) == 0 {
			delete(c.idle, t)
		}
	}
	held, outcomes, lost := maps.Clone(c.held), c.outcomes, c.dropped
	c.outcomes, c.dropped = nil, 0
	counts := c.takeCountsLocked()
	c.mu.Unlock()
	if len(held)+len(outcomes)+len(counts) == 0 {
		return nil
	}
	asked := time.Now()
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	reply, err := ask[renewReply](ctx, c, renewPath, renewCall{slices.Collect(maps.Keys(held)), outcomes, counts})
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, id := range reply.Unknown {
		held[id].orphaned = true
	}
	for id, s := range held {
		if err == nil && !s.orphaned {
			s.renewed = asked
		} else if time.Since(s.renewed) >= expiry {
			reply.Ended = append(reply.Ended, id)
		}
	}
	for _, id := range slices.Concat(reply.Retired, reply.Unknown, reply.Ended) {
		held[id].retires = time.Time{}
	}
	for _, id := range reply.Ended {
		if c.held[id] != nil { // otherwise it was given back, and its request may go on
			held[id].cut()
		}
	}
	if err != nil {
		lost += len(outcomes)
	}
	if lost > 0 {
		return errs.E("", errs.Unavailable, fmt.Sprintf("%d requests are missing from metrics and traces", lost), err)
	}
	return nil
}

// Origin is a request as it reached the follower.
type Origin struct {
	Forward func() // has the leader answer it
	Cut     context.CancelFunc
}

type originKey struct{}

// WithOrigin returns the context that Forward and Client.Reserve need.
func WithOrigin(ctx context.Context, o Origin) context.Context {
	return context.WithValue(ctx, originKey{}, o)
}

func originOf(ctx context.Context) Origin { return ctx.Value(originKey{}).(Origin) }

// Forward leaves a request to the leader. Nothing may have been read or answered.
func Forward(r *http.Request) {
	call.From(r.Context()).Forwarded = true
	originOf(r.Context()).Forward()
}
