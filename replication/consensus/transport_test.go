package consensus

import (
	"errors"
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
