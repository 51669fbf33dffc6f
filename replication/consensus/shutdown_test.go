package consensus

import (
	"encoding/binary"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/types"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
)

// The tasks of other groups read this group's log, and may outlive the group.
func TestLogReadersDuringShutdown(t *testing.T) {
	readers := map[string]func(*Group) error{
		"Preview": func(g *Group) error { return g.Preview(func(kv.View) error { return nil }) },
		"LogEnd":  func(g *Group) error { _, _, _, err := g.LogEnd(); return err },
		"Stats":   func(g *Group) error { _, err := g.Stats(); return err },
	}
	g := openSingle(t, t.TempDir())
	mustPropose(t, g, "add a")
	var started, ended sync.WaitGroup
	for name, read := range readers {
		started.Add(1)
		ended.Go(func() {
			err := read(g)
			for started.Done(); err == nil; {
				err = read(g)
			}
			if !errs.Is(err, errs.Unavailable) {
				t.Errorf("%s ended with %v, want the kind Unavailable", name, err)
			}
		})
	}
	started.Wait()
	shutdown(t, g)
	ended.Wait()
}

// heartbeatTransport exposes the handler that a network transport would call.
type heartbeatTransport struct {
	*raft.InmemTransport
	handle func(raft.RPC)
}

func (h *heartbeatTransport) SetHeartbeatHandler(handle func(raft.RPC)) { h.handle = handle }

// heldTerm holds up the storing of one term.
type heldTerm struct {
	types.MetaStore
	term             uint64
	reached, release chan struct{}
}

func (m heldTerm) SetStable(key, value []byte) error {
	if string(key) == currentTermKey && binary.LittleEndian.Uint64(value) == m.term {
		close(m.reached)
		<-m.release
	}
	return m.MetaStore.SetStable(key, value)
}

func TestShutdownWaitsForAHeartbeatOfANewTerm(t *testing.T) {
	cfg, _ := singleConfig(t.TempDir())
	shutdown(t, openSingle(t, cfg.Dir))
	cfg.Bootstrap = nil // the founder of a group of one would refuse another leader
	network := &heartbeatTransport{InmemTransport: cfg.Transport.(*raft.InmemTransport)}
	cfg.Transport = network
	meta := heldTerm{&metadb.BoltMetaDB{}, 1000, make(chan struct{}), make(chan struct{})}
	g, err := openWith(cfg, logSeams{meta: meta})
	if err != nil {
		t.Fatal(err)
	}
	waitLeading(t, g)
	answer := make(chan raft.RPCResponse, 1)
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(serverID(2)), Addr: []byte("two")}
	go network.handle(raft.RPC{Command: &raft.AppendEntriesRequest{RPCHeader: header, Term: meta.term}, RespChan: answer})
	select {
	case <-meta.reached:
	case a := <-answer:
		t.Fatalf("the heartbeat was answered without storing its term: %+v", a)
	}
	var stopping sync.WaitGroup
	stopping.Go(func() { shutdown(t, g) })
	<-g.stop
	time.Sleep(50 * time.Millisecond) // the log must stay open
	close(meta.release)
	stopping.Wait()
	if a := <-answer; a.Error != nil || g.CurrentTerm() != meta.term {
		t.Errorf("the term is %d after the heartbeat, with error %v", g.CurrentTerm(), a.Error)
	}
}
