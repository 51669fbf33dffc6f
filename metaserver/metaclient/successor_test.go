package metaclient

import (
	"context"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/meta"
)

// A client leaves a leader that says nothing as soon as another server tells that
// there is a new one; not for what it says of earlier terms, nor because servers
// know each other by other addresses than the client.
func TestStreamEndsWithTheTerm(t *testing.T) {
	f := newFakes(t)
	told := make(chan meta.LeaderReply)
	a := &fake{lead: leads, elected: func(context.Context, *meta.LeaderCall) (*meta.LeaderReply, error) {
		return &meta.LeaderReply{Term: 3, Address: "host-a:1", Here: true}, nil
	}}
	asked := make(chan uint64, 9)
	b := &fake{lead: leads, elected: func(ctx context.Context, q *meta.LeaderCall) (*meta.LeaderReply, error) {
		asked <- q.After
		select {
		case r := <-told:
			return &r, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}}
	f.serve("a", a)
	f.serve("b", b)
	c := f.client("a:1", "b:1")
	open := func() *Stream {
		t.Helper()
		s, err := c.OpenStream(f.ctx, [16]byte{}, 1, "")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(s.Close)
		if _, err := s.Recv(); err != nil { // Welcome
			t.Fatal(err)
		}
		return s
	}
	s := open()
	told <- meta.LeaderReply{Term: 3}                      // nothing new
	told <- meta.LeaderReply{Term: 5, Address: "host-a:1"} // elected again
	a.hangs.Store(true)
	told <- meta.LeaderReply{Term: 6, Address: "b:1", Here: true}
	if _, err := s.Recv(); !errs.Is(err, errs.NotLeader) || errs.HintOf(err) != "b:1" {
		t.Errorf("the stream ends with %v", err)
	}
	go func() { told <- meta.LeaderReply{Term: 6, Address: "b:1", Here: true} }()
	if s := open(); s.Addr() != "b:1" {
		t.Errorf("goes to %s next", s.Addr())
	}
	for _, want := range []uint64{3, 3, 5, 5} {
		if got := <-asked; got != want {
			t.Errorf("asked for a leader after term %d, want %d", got, want)
		}
	}
}

// One follower is dead and nobody noticed: the other one tells.
func TestDeadFollowerHidesNothing(t *testing.T) {
	f := newFakes(t)
	silent := func(ctx context.Context, _ *meta.LeaderCall) (*meta.LeaderReply, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	for dead, alive := range map[string]string{"b": "c", "c": "b"} {
		f.serve("a", &fake{lead: leads, elected: func(context.Context, *meta.LeaderCall) (*meta.LeaderReply, error) {
			return &meta.LeaderReply{Term: 3, Address: "a:1", Here: true}, nil
		}})
		f.serve(dead, &fake{lead: leads, elected: silent})
		f.serve(alive, &fake{lead: leads, elected: func(context.Context, *meta.LeaderCall) (*meta.LeaderReply, error) {
			return &meta.LeaderReply{Term: 4, Address: alive + ":1", Here: true}, nil
		}})
		s, err := f.client("a:1", "b:1", "c:1").OpenStream(f.ctx, [16]byte{}, 1, "")
		if err != nil {
			t.Fatal(err)
		}
		if _, err := s.Recv(); err != nil { // Welcome
			t.Fatal(err)
		}
		if _, err := s.Recv(); !errs.Is(err, errs.NotLeader) || errs.HintOf(err) != alive+":1" {
			t.Errorf("the stream ends with %v", err)
		}
		s.Close()
		f = newFakes(t)
	}
}

// A broken stream is no reason to wait for an election.
func TestTheLeaderLeadsStill(t *testing.T) {
	f := newFakes(t)
	leader := &fake{lead: leads, elected: func(context.Context, *meta.LeaderCall) (*meta.LeaderReply, error) {
		return &meta.LeaderReply{Term: 3, Address: "a:1", Here: true}, nil
	}}
	follower := &fake{lead: leads, elected: func(ctx context.Context, q *meta.LeaderCall) (*meta.LeaderReply, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}}
	f.serve("a", leader)
	f.serve("b", follower)
	c := f.client("a:1", "b:1")
	c.noteLeader(1, leaderTerm{3, "a:1"})
	if got := c.elected(f.ctx, 1); got != "a:1" {
		t.Errorf("goes to %q", got)
	}
}

// Server a was reported as the leader of term 3, which b has won.
func TestWrongLeaderOfATermIsCorrected(t *testing.T) {
	f := newFakes(t)
	for _, name := range []string{"a", "b"} {
		f.serve(name, &fake{lead: leads, elected: func(ctx context.Context, q *meta.LeaderCall) (*meta.LeaderReply, error) {
			if q.After < 3 {
				return &meta.LeaderReply{Term: 3, Address: "b:1", Here: name == "b"}, nil
			}
			<-ctx.Done()
			return nil, ctx.Err()
		}})
	}
	c := f.client("a:1", "b:1")
	c.noteLeader(1, leaderTerm{3, "a:1"})
	for attempt := range 2 {
		if got := c.elected(f.ctx, 1); got != "b:1" {
			t.Errorf("attempt %d goes to %q", attempt, got)
		}
	}
}

// welcome serves a stream that is welcomed and then hears nothing.
func welcome(fs rpc.FrameStream) error {
	if _, err := fs.Recv(); err != nil {
		return err
	}
	if err := fs.Send(meta.EncodeBatch(nil, [][]byte{meta.EncodeFrame(nil, &meta.Welcome{Session: 1})})); err != nil {
		return err
	}
	<-fs.Context().Done()
	return nil
}
