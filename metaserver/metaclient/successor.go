package metaclient

import (
	"context"
	"slices"
	"time"

	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
)

// A leader that hangs or is cut off looks to its clients like one that is busy. The
// other servers know better: they elect another. So whoever has a stream to a
// leader asks two of them to tell of the next, and leaves at once when one does;
// whoever has lost his leader asks them all, and waits. That costs nothing while
// nothing happens, works for clients that want nothing from the leader, too, and is
// never wrong about a slow one.

const (
	// watchAnswer is longer than a server waits for news before it answers.
	watchAnswer = 40 * time.Second
	// watchPause is between attempts when a server does not answer.
	watchPause = time.Second
	// electionWait is how long a client waits to be told of a new leader before it
	// looks for one by itself.
	electionWait = 2 * time.Second
)

// leaderTerm is a leader's term, with the address by which the client knows the leader.
type leaderTerm struct {
	term uint64
	addr string
}

// watch ends the stream when a later term has a leader. The next one is opened
// there. It returns when the stream is over.
func (s *Stream) watch(ctx context.Context) {
	// The server itself tells in which term it leads, and under which address the
	// others know it: what they say of earlier terms is old.
	var now meta.LeaderReply
	for !now.Here {
		r, err := s.client.leader(ctx, s.addr, meta.LeaderCall{Group: s.group})
		switch {
		case err != nil:
			if retry.Sleep(ctx, watchPause) != nil {
				return
			}
		case r.Address != "" && !r.Here: // another one leads already
			s.leave(r.Address)
			return
		default:
			now = *r
		}
	}
	s.client.noteLeader(s.group, leaderTerm{now.Term, s.addr})
	// Two are asked: of one alone the connection may be dead, unnoticed.
	first := s.client.beside(s.addr, s.addr, now.Address)
	second := s.client.beside(first, s.addr, now.Address)
	if second != first {
		go s.watchFrom(ctx, second, now)
	}
	s.watchFrom(ctx, first, now)
}

// leave ends the stream for that of another leader.
func (s *Stream) leave(next string) {
	s.next.Store(next)
	s.cancel()
}

// watchFrom asks one server for news of the leader's successor, and another one
// when it does not answer.
func (s *Stream) watchFrom(ctx context.Context, ask string, now meta.LeaderReply) {
	for ask != "" {
		r, err := s.client.leader(ctx, ask, meta.LeaderCall{Group: s.group, After: now.Term})
		switch {
		case err != nil:
			if retry.Sleep(ctx, watchPause) != nil {
				return
			}
			ask = s.client.beside(ask, s.addr, now.Address)
		case r.Address == "": // nothing new
		case r.Address == now.Address:
			now = *r
			s.client.noteLeader(s.group, leaderTerm{r.Term, s.addr})
		default:
			s.leave(r.Address)
			return
		}
	}
}

// leader asks one server who leads a group.
func (c *Client) leader(ctx context.Context, addr string, call meta.LeaderCall) (*meta.LeaderReply, error) {
	ctx, cancel := context.WithTimeout(ctx, watchAnswer)
	defer cancel()
	r := new(meta.LeaderReply)
	return r, c.At(ctx, addr, meta.CallLeader, &call, r)
}

// beside returns the next server after last that goes by none of the names; "" if
// there is none.
func (c *Client) beside(last string, names ...string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	at := slices.Index(c.servers, last)
	for i := range c.servers {
		if a := c.servers[(at+1+i)%len(c.servers)]; !slices.Contains(names, a) {
			return a
		}
	}
	return ""
}

// noteLeader records who leads a group.
func (c *Client) noteLeader(group uint32, r leaderTerm) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r.term >= c.terms[group].term {
		c.terms[group] = r
	}
}

// elected returns who leads a group whose leader was lost: that one if it says
// that it leads still, or the next as soon as a server tells of it. "" if no
// leader was known, or nobody told in time.
func (c *Client) elected(ctx context.Context, group uint32) string {
	c.mu.Lock()
	last, servers := c.terms[group], slices.Clone(c.servers)
	c.mu.Unlock()
	if last.term == 0 {
		return ""
	}
	if !slices.Contains(servers, last.addr) {
		servers = append(servers, last.addr)
	}
	ctx, cancel := context.WithTimeout(ctx, electionWait)
	defer cancel() // those still asked stop
	answers := make(chan leaderTerm, len(servers))
	for _, a := range servers {
		go func() { answers <- c.after(ctx, group, last, a) }()
	}
	for range servers {
		if r := <-answers; r.term > 0 {
			c.noteLeader(group, r)
			return r.addr
		}
	}
	return ""
}

// after asks one server for the leader that succeeded last, or for last itself if that
// still leads. It returns the zero leaderTerm if the server does not know.
func (c *Client) after(ctx context.Context, group uint32, last leaderTerm, addr string) leaderTerm {
	call := meta.LeaderCall{Group: group, After: last.term}
	if addr == last.addr {
		call.After--
	}
	r, err := c.leader(ctx, addr, call)
	switch {
	case err != nil || r.Address == "":
		return leaderTerm{}
	case r.Here:
		return leaderTerm{r.Term, addr}
	case r.Term > last.term || r.Address != last.addr:
		// last can be wrong: a candidate that gets a late heartbeat reports its new term with the old leader.
		return leaderTerm{r.Term, r.Address}
	}
	return leaderTerm{}
}
