package slots

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"sync"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/call"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
	"agentdrive/internal/obs"
)

// Held is an instance on which a service counts one request until Release.
type Held struct {
	Instance
	Retired func() bool // new requests should go elsewhere
	Release func()
}

// Holder is a gateway backend whose workloads followers can reach.
type Holder interface {
	// Hold waits and fails as a request would.
	Hold(ctx context.Context, t Target) (Held, error)
}

// Server is the leader's side.
type Server struct {
	Holders  map[string]Holder // by Target.Kind
	Locator  node.Locator      // needed with Holders
	Reserve  func(ctx context.Context, workspace, place string, policies []string, estimate call.Tokens) (settle func(call.Tokens), err error)
	Record   func(call.Outcome)      // optional
	Counters map[string]*obs.Counter // get what those of the clients count

	mu   sync.Mutex // guards lent; leaf
	lent map[string]*loan
}

type loan struct {
	Held    // zero for a reservation
	end     func(used call.Tokens)
	expires *time.Timer
}

// Handler answers a Client. Only replicas may reach it.
func (s *Server) Handler() http.Handler {
	mux := http.NewServeMux()
	mux.Handle(takePath, handle(s.take))
	mux.Handle(renewPath, handle(s.renew))
	mux.Handle(returnPath, handle(func(_ context.Context, q returnCall) struct{} {
		s.end(q.Slot, q.Used)
		return struct{}{}
	}))
	return mux
}

func handle[Q, R any](answer func(context.Context, Q) R) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var q Q
		if err := json.NewDecoder(r.Body).Decode(&q); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		_ = json.NewEncoder(w).Encode(answer(r.Context(), q)) // a slot that nobody hears of expires
	}
}

func (s *Server) take(ctx context.Context, q takeCall) takeReply {
	l, err := s.borrow(ctx, q)
	if err == nil && ctx.Err() != nil {
		l.end(call.Tokens{})
		err = ctx.Err()
	}
	if err != nil {
		refusal, _ := errors.AsType[*call.Refusal](err)
		return takeReply{Refusal: refusal, Kind: errs.KindOf(err), Error: api.PublicText(err)}
	}
	var assumed call.Tokens // if the follower is lost
	if q.Reservation != nil {
		assumed = q.Reservation.Estimate
	}
	reply := takeReply{Instance: l.Instance, Retired: l.Retired == nil || l.Retired()}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.lent == nil {
		s.lent = map[string]*loan{}
	}
	s.lent[q.Slot], l.expires = l, time.AfterFunc(expiry, func() { s.end(q.Slot, assumed) })
	return reply
}

func (s *Server) borrow(ctx context.Context, q takeCall) (*loan, error) {
	if r := q.Reservation; r != nil && s.Reserve != nil {
		settle, err := s.Reserve(ctx, r.Workspace, r.Place, r.Policies, r.Estimate)
		return &loan{end: settle}, err
	}
	holder := s.Holders[q.Target.Kind]
	if holder == nil {
		return nil, errs.E("", errs.Unavailable, "the control plane's leader has changed", nil)
	}
	held, err := holder.Hold(ctx, q.Target)
	if err != nil {
		return nil, err
	}
	leave := func() {}
	if waker, ok := s.Locator.(node.Waker); ok {
		if leave, err = waker.Wake(held.ID); err != nil {
			held.Release()
			return nil, errs.E("", errs.Unavailable, q.Target.Name+" cannot leave standby: "+err.Error(), nil) // as the leader's gateway says
		}
	}
	if held.Address = s.Locator.Locate(held.ID); held.Address == "" { // a hibernated sandbox had none
		leave()
		held.Release()
		return nil, errs.E("", errs.Unavailable, q.Target.Name+" is not running", nil)
	}
	return &loan{Held: held, end: func(call.Tokens) { leave(); held.Release() }}, nil
}

func (s *Server) end(slot string, used call.Tokens) {
	s.mu.Lock()
	l := s.lent[slot]
	delete(s.lent, slot)
	s.mu.Unlock()
	if l != nil {
		l.expires.Stop()
		l.end(used)
	}
}

func (s *Server) renew(_ context.Context, q renewCall) (reply renewReply) {
	for _, slot := range q.Slots {
		s.mu.Lock()
		l := s.lent[slot]
		if l != nil {
			l.expires.Reset(expiry)
		}
		s.mu.Unlock()
		switch {
		case l == nil:
			reply.Unknown = append(reply.Unknown, slot)
		case l.ID != "" && s.Locator.Locate(l.ID) != l.Address:
			reply.Ended = append(reply.Ended, slot)
		case l.ID != "" && l.Retired():
			reply.Retired = append(reply.Retired, slot)
		}
	}
	for name, counter := range s.Counters {
		counter.Add(q.Counts[name])
	}
	for i := 0; s.Record != nil && i < len(q.Outcomes); i++ {
		s.Record(q.Outcomes[i])
	}
	return reply
}
