package server

import (
	"context"
	"sync/atomic"

	"google.golang.org/grpc/metadata"

	"agentdrive/internal/errs"
	"agentdrive/internal/incarnation"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// incarnationKeeper keeps a server and its clients to one incarnation of the cluster.
type incarnationKeeper struct {
	cfg        *Config
	background *background
	replicas   *replicaSet
	router     *router
	stored     atomic.Bool // in the directory
	confirmed  atomic.Bool // checkConfirmed has succeeded
}

// load reads what store has written.
func (f *incarnationKeeper) load() error {
	known, err := incarnation.Load(f.cfg.Dir)
	if err == nil {
		f.cfg.Mux.SetIncarnation(known)
		f.stored.Store(!known.IsZero())
	}
	return err
}

func (f *incarnationKeeper) committed() (incarnation.ID, error) {
	record, err := read(f.replicas.root.view, state.Formation)
	return record.ID, err
}

// adopt gives the cluster an incarnation ID as soon as all metadata servers support
// that. It runs on the leader of group 0.
func (f *incarnationKeeper) adopt(ctx context.Context, existed bool) error {
	id, err := f.committed()
	if err != nil || !id.IsZero() || f.replicas.root.clusterVersion() < meta.GateOwnership {
		return err
	}
	_, err = f.replicas.root.submit(ctx, &state.SetFormation{ID: incarnation.New(f.cfg.Clock.Now()), Adopted: existed})
	if err == nil {
		_ = f.store() // watch tries again, and reports a failure
	}
	return err
}

// store copies the cluster incarnation to a file, because it must be known before the
// first Raft message after a restart.
func (f *incarnationKeeper) store() error {
	if f.stored.Load() {
		return nil
	}
	id, err := f.committed()
	if err != nil || id.IsZero() {
		return err
	}
	f.cfg.Mux.SetIncarnation(id)
	err = incarnation.Store(f.cfg.Dir, id)
	f.stored.Store(err == nil)
	return err
}

// watch stops this server if its leader or most members have another cluster incarnation.
// It can have a leader only over a connection that was made before it knew its own.
func (f *incarnationKeeper) watch() {
	for confirmed := false; ; {
		wait := f.background.untilTick(maintenancePause)
		if f.cfg.Mux.Incarnation().IsZero() {
			wait = retryPause // it cannot be elected until it has the others' cluster incarnation
		}
		if f.background.pause(f.background.ctx, wait) != nil {
			return
		}
		if err := f.store(); err != nil && f.background.ctx.Err() == nil {
			f.cfg.Log.Warn("cannot record the cluster incarnation", "err", err)
		}
		own := f.cfg.Mux.Incarnation()
		leader, _ := f.replicas.root.group.Leader()
		if own.IsZero() || confirmed && leader != 0 {
			continue
		}
		members, half := map[incarnation.ID]int{}, len(f.replicas.metaServers())/2
		for _, hello := range f.router.greetMembers(f.background.ctx) {
			members[hello.Formation]++
			if own.Conflicts(hello.Formation) && (hello.Server == leader || members[hello.Formation] > half) {
				self := meta.ServerRef{Role: meta.MetaServer, ID: f.cfg.ID}
				f.replicas.root.group.Fail(incarnation.Mismatch(self.String(), own, hello.Formation))
				return
			}
		}
		confirmed = members[own] > half
	}
}

// withClusterIncarnation adds this server's cluster incarnation to a call, if it has one.
func withClusterIncarnation(ctx context.Context, own incarnation.ID) context.Context {
	if own.IsZero() {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, meta.HeaderFormation, own.String())
}

// checkClient refuses a client that has been using another cluster incarnation. Its
// drives, sessions and records mean nothing here.
func (f *incarnationKeeper) checkClient(ctx context.Context) error {
	named := metadata.ValueFromIncomingContext(ctx, meta.HeaderFormation)
	if len(named) == 0 || named[0] == f.cfg.Mux.Incarnation().String() {
		return nil
	}
	own, err := f.committed()
	if err != nil || named[0] == own.String() {
		return err
	}
	return errs.E("", errs.Unavailable, "the metadata is that of "+own.Describe()+", and the client has been using another", nil).
		WithHint("check that the metadata servers have their disks; if they do, restart the client")
}

// checkConfirmed refuses all clients until chunk servers have joined. Metadata servers that start on
// empty directories cannot tell that a cluster existed, and neither can a client that has just
// started. Its chunk servers can, and do not join.
func (f *incarnationKeeper) checkConfirmed(ctx context.Context) error {
	if !f.cfg.AwaitChunkServers || f.confirmed.Load() {
		return nil
	}
	m, err := f.replicas.clusterMap(ctx, &meta.MapCall{})
	if err == nil {
		err = m.CheckConfirmed()
	}
	f.confirmed.Store(err == nil)
	return err
}

// ownClients adds checkClient to a call.
func (f *incarnationKeeper) ownClients(call rpc.UnaryHandler) rpc.UnaryHandler {
	return checked(f.checkClient, call)
}

func checked(check func(context.Context) error, call rpc.UnaryHandler) rpc.UnaryHandler {
	return func(ctx context.Context, req []byte) ([]byte, error) {
		if err := check(ctx); err != nil {
			return nil, err
		}
		return call(ctx, req)
	}
}
