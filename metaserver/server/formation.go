package server

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"google.golang.org/grpc/metadata"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/formation"
	"agentdrive/internal/kv"
	"agentdrive/internal/retry"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// formationRecord reads this server's copy of group 0.
func (s *Server) formationRecord() (record state.SetFormation, err error) {
	err = s.root.view(func(v kv.View) error {
		record, err = state.Formation(v)
		return err
	})
	return record, err
}

func (s *Server) committedFormation() (formation.ID, error) {
	record, err := s.formationRecord()
	return record.ID, err
}

// adoptFormation gives the cluster a formation as soon as all metadata servers support
// that. It runs on the leader of group 0.
func (s *Server) adoptFormation(ctx context.Context, existed bool) error {
	id, err := s.committedFormation()
	if err != nil || !id.IsZero() || s.root.clusterVersion() < meta.ClusterV3 {
		return err
	}
	_, err = s.root.submit(ctx, &state.SetFormation{ID: formation.New(s.cfg.Clock.Now()), Adopted: existed})
	if err == nil {
		_ = s.storeFormation() // watchFormation tries again, and reports a failure
	}
	return err
}

// storeFormation copies the formation to a file, because it must be known before the
// first Raft message after a restart.
func (s *Server) storeFormation() error {
	if s.formationStored.Load() {
		return nil
	}
	id, err := s.committedFormation()
	if err != nil || id.IsZero() {
		return err
	}
	s.cfg.Mux.SetFormation(id)
	err = formation.Store(s.cfg.Dir, id)
	s.formationStored.Store(err == nil)
	return err
}

// watchFormation stops this server if its leader or most members have another formation.
// It can have a leader only over a connection that was made before it knew its own.
func (s *Server) watchFormation() {
	for confirmed := false; ; {
		wait := maintenancePause
		if s.cfg.Mux.Formation().IsZero() {
			wait = retryPause // it cannot be elected until it has the others' formation
		}
		if s.pause(s.ctx, wait) != nil {
			return
		}
		if err := s.storeFormation(); err != nil && s.ctx.Err() == nil {
			s.cfg.Log.Warn("cannot record the formation", "err", err)
		}
		own := s.cfg.Mux.Formation()
		leader, _ := s.root.group.Leader()
		if own.IsZero() || confirmed && leader != 0 {
			continue
		}
		members, half := map[formation.ID]int{}, len(s.metaServers())/2
		for _, hello := range s.greetMembers(s.ctx) {
			members[hello.Formation]++
			if own.Conflicts(hello.Formation) && (hello.Server == leader || members[hello.Formation] > half) {
				self := meta.ServerRef{Role: meta.MetaServer, ID: s.cfg.ID}
				s.root.group.Fail(formation.Mismatch(self.String(), own, hello.Formation))
				return
			}
		}
		confirmed = members[own] > half
	}
}

// greetMembers returns the answers of those metadata servers that answer, this one included.
func (s *Server) greetMembers(ctx context.Context) (answers []meta.HelloReply) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, peer := range s.metaServers() {
		wg.Go(func() {
			var hello meta.HelloReply
			if s.callAt(ctx, peer.Address, meta.CallHello, []byte("{}"), &hello) == nil && hello.Cluster == s.clusterHex() {
				mu.Lock()
				defer mu.Unlock()
				answers = append(answers, hello)
			}
		})
	}
	wg.Wait()
	return answers
}

// namingFormation adds this server's formation to a call, if it has one.
func namingFormation(ctx context.Context, own formation.ID) context.Context {
	if own.IsZero() {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, meta.HeaderFormation, own.String())
}

// checkClientFormation refuses a client that has been using another formation. Its
// drives, sessions and records mean nothing here.
func (s *Server) checkClientFormation(ctx context.Context) error {
	named := metadata.ValueFromIncomingContext(ctx, meta.HeaderFormation)
	if len(named) == 0 || named[0] == s.cfg.Mux.Formation().String() {
		return nil
	}
	own, err := s.committedFormation()
	if err != nil || named[0] == own.String() {
		return err
	}
	return errs.E("", errs.Unavailable, "the metadata is that of "+own.Describe()+", and the client has been using another", nil).
		WithHint("check that the metadata servers have their disks; if they do, restart the client")
}

// forOwnFormation adds checkClientFormation to all calls but those that find out who is who.
func (s *Server) forOwnFormation(calls map[string]rpc.UnaryHandler) map[string]rpc.UnaryHandler {
	for name, call := range calls {
		switch name {
		case meta.CallHello, meta.CallMap, meta.CallServer, meta.CallRegister:
			continue
		}
		calls[name] = func(ctx context.Context, req []byte) ([]byte, error) {
			if err := s.checkClientFormation(ctx); err != nil {
				return nil, err
			}
			return call(ctx, req)
		}
	}
	return calls
}

// checkJoin refuses a chunk server that holds the blocks of another formation.
func (s *Server) checkJoin(ctx context.Context, q *meta.RegisterCall) error {
	view, err := s.clusterMap(ctx, &meta.MapCall{Fresh: true})
	if err != nil {
		return err
	}
	record, err := s.formationRecord()
	if err != nil {
		return err
	}
	member := view.HasChunkServer(q.Server.ID)
	var sample []chunk.Info
	if q.Formation.IsZero() && (!member || !record.ID.IsZero() && !record.Adopted && !q.StartedEmpty) {
		sample = s.sampleBlocks(ctx, q.Server.Address)
	}
	err = view.CheckJoin(q.Server.ID, q.Formation, uint64(len(sample)))
	if err == nil && member && len(sample) > 0 && !s.comesToKnowAny(ctx, q.Server, sample) {
		text := fmt.Sprintf("%s stores blocks, but %s knows none of them", meta.ChunkRef(q.Server.ID), record.ID.Describe())
		err = errs.E("", errs.Mismatch, text, nil).WithHint(formation.HintEmptyMetadata)
	}
	s.refusals.set(q.Server.ID, err)
	return err
}

// sampleBlocks lists some blocks of a chunk server that has no formation. It returns
// none for one that does not answer, which status reports once it has joined.
func (s *Server) sampleBlocks(ctx context.Context, address string) []chunk.Info {
	network := rpc.Secured{Network: s.cfg.Network, Server: s.cfg.Key.Public()}
	c, err := chunkclient.Dial(chunkclient.Config{Addr: address, Dial: network.Dial})
	if err != nil {
		return nil
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(ctx, callTimeout/2)
	defer cancel()
	sample, _ := c.List(ctx, s.root.newWorker().Grant(chunk.RightRead), nil, chunk.BlockID{}, chunk.MaxPerCall)
	return sample
}

// comesToKnowAny is knowsAny with patience. Mounts write to a member with a new disk as soon
// as it listens, and publish those blocks a moment later.
func (s *Server) comesToKnowAny(ctx context.Context, server meta.ServerInfo, sample []chunk.Info) bool {
	ctx, cancel := context.WithTimeout(ctx, callTimeout/2)
	defer cancel()
	for !s.knowsAny(ctx, server.ID, sample) {
		if retry.Sleep(ctx, retryPause) != nil {
			return false
		}
		sample = s.sampleBlocks(ctx, server.Address)
	}
	return true
}

// knowsAny reports whether the metadata has a record of one of the blocks.
func (s *Server) knowsAny(ctx context.Context, server chunk.ServerID, blocks []chunk.Info) bool {
	byGroup := map[uint32][]chunk.Info{}
	for _, b := range blocks {
		byGroup[b.Owner.Group] = append(byGroup[b.Owner.Group], b)
	}
	delete(byGroup, 0)
	for group, blocks := range byGroup {
		var reply snapshot.BlocksReply
		err := s.callGroup(ctx, group, snapshot.CallBlocks, &snapshot.BlocksCall{Group: group, Blocks: blocks, Server: server}, &reply)
		if err == nil && slices.ContainsFunc(reply.Blocks, func(b snapshot.BlockStatus) bool { return b.Known }) {
			return true
		}
	}
	return false
}

// refusals remembers why chunk servers could not join, for status. They exit.
type refusals struct {
	mu   sync.Mutex // leaf
	byID map[chunk.ServerID]meta.Refusal
}

func (r *refusals) set(id chunk.ServerID, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil {
		delete(r.byID, id)
		return
	}
	if r.byID == nil {
		r.byID = map[chunk.ServerID]meta.Refusal{}
	}
	r.byID[id] = meta.Refusal{Cause: err.Error(), Hint: errs.HintOf(err)}
}

func (r *refusals) all() map[chunk.ServerID]meta.Refusal {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.byID)
}
