package consensus

import (
	"context"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

func TestRefusalInPipeline(t *testing.T) {
	cfg, _ := singleConfig(t.TempDir())
	g, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer shutdown(t, g)
	waitLeading(t, g)
	g.catchUp.minTerm.Store(1)

	_, sender := raft.NewInmemTransportWithTimeout("two", patience)
	sender.Connect("one", cfg.Transport)
	p, err := sender.AppendEntriesPipeline("1", "one")
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	if _, err := p.AppendEntries(&raft.AppendEntriesRequest{}, &raft.AppendEntriesResponse{Success: true}); err != nil {
		t.Fatal(err)
	}
	select {
	case f := <-p.Consumer():
		if !errors.Is(f.Error(), errNoTerm) || f.Response().Success {
			t.Fatalf("got %+v, %v; want a refusal", f.Response(), f.Error())
		}
	case <-time.After(patience):
		t.Fatal("no answer")
	}
}

func TestPipelineRecordsProgressAndEndsAtARefusal(t *testing.T) {
	cfg, _ := singleConfig(t.TempDir())
	g, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer shutdown(t, g)
	network, err := raft.NewTCPTransport("127.0.0.1:0", nil, 1, patience, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	defer network.Close()
	p, err := (&transport{Transport: network, g: g}).AppendEntriesPipeline("2", network.LocalAddr())
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		for err := error(nil); err == nil; {
			_, err = p.AppendEntries(&raft.AppendEntriesRequest{Entries: []*raft.Log{{}}}, &raft.AppendEntriesResponse{})
		}
	}()
	request := <-network.Consumer()
	request.Respond(&raft.AppendEntriesResponse{Success: true}, nil)
	<-p.Consumer()
	if !g.followers.get(2, 0).matched {
		t.Error("the follower still counts as lagging")
	}
	refuse(<-network.Consumer(), errDiskFull)
	<-p.Consumer() // the last response that the library reads
	select {
	case <-stopped:
	case <-time.After(patience):
		t.Fatal("the sender is blocked")
	}
}

func TestFailedTransferWaitsForProgress(t *testing.T) {
	f := followers{byID: map[uint32]progress{}}
	answer := func(last uint64) {
		for range 3 {
			f.observe(2, &raft.AppendEntriesRequest{Term: 1, PrevLogEntry: 1}, &raft.AppendEntriesResponse{Success: true, LastLog: last}, nil, 9)
		}
	}
	answer(5)
	f.noteFailedTransfer(2)
	answer(5)
	if !f.get(2, 1).missedTransfer() || f.get(2, 2).missedTransfer() {
		t.Error("a follower that is stuck must get no second transfer in the same term")
	}
	answer(9)
	if f.get(2, 1).missedTransfer() {
		t.Error("it has caught up")
	}
}

func TestAnEntryFollowsAPromotion(t *testing.T) {
	cfg, _ := singleConfig(t.TempDir())
	g, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer shutdown(t, g)
	waitLeading(t, g)
	before := g.LastIndex()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	// Reads wait for the last entry, so it must count as applied.
	if err := errors.Join(g.AddVoter(ctx, g.voters()[0]), g.WaitApplied(ctx, before+2)); err != nil {
		t.Fatal(err)
	}
}
