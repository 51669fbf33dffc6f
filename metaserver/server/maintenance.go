package server

import (
	"context"
	"time"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// newEnv connects package maintenance to the group. The caller may change its copy.
func (h *host) newEnv() *maintenance.Env { return new(h.env) }

func (h *host) newWorker() *maintenance.Worker { return maintenance.NewWorker(h.newEnv()) }

// workerWithMap returns a new worker after its RefreshMap.
func (h *host) workerWithMap(ctx context.Context, fresh bool) (*maintenance.Worker, error) {
	w := h.newWorker()
	return w, w.RefreshMap(ctx, fresh)
}

// maintenanceGroup implements maintenance.Group.
type maintenanceGroup struct{ h *host }

func (g maintenanceGroup) IsLeading() (uint64, bool) { return g.h.group.IsLeading() }

func (g maintenanceGroup) View(fn func(kv.View, uint64) error) error { return g.h.viewAt(fn) }

func (g maintenanceGroup) Submit(ctx context.Context, op state.Internal) error {
	_, err := g.h.submit(ctx, op)
	return err
}

func (g maintenanceGroup) SubmitAll(ctx context.Context, ops []state.Internal) error {
	_, err := g.h.submitEvent(ctx, func(token core.Token) core.Event { return core.SubmitAll{Token: token, Ops: ops} })
	return err
}

func (g maintenanceGroup) Confirm(ctx context.Context, term uint64) error {
	return g.h.confirmTerm(ctx, term)
}

func (g maintenanceGroup) ClusterVersion() meta.ClusterVersion { return g.h.clusterVersion() }

// newLeader is a group whose core does not lead yet, so that no client's entry can come first.
type newLeader struct{ maintenanceGroup }

func (g newLeader) Submit(_ context.Context, op state.Internal) error {
	if err := checkCommandVersion(op, g.h.clusterVersion); err != nil {
		return err
	}
	_, _, err := g.h.group.Propose(encodeInternal(g.h.clock.Now(), op)).Result()
	return err
}

func encodeInternal(now time.Time, op state.Internal) []byte {
	return state.EncodeEntry(nil, &state.Entry{Now: now.UnixNano(), Items: []state.Item{{Internal: op}}})
}

// maintenanceCluster implements maintenance.Cluster.
type maintenanceCluster struct {
	cfg      *Config
	dir      *dataDir
	replicas *replicaSet
	router   *router
	holds    *holds
}

func (c maintenanceCluster) Map(ctx context.Context, fresh bool) (*meta.MapReply, error) {
	if fresh {
		return c.router.freshMap(ctx)
	}
	return c.replicas.clusterMap(ctx, &meta.MapCall{})
}

func (c maintenanceCluster) Directory() meta.Directory { return c.dir.identity }

func (c maintenanceCluster) Directories(ctx context.Context) []meta.Directory {
	list := []meta.Directory{c.dir.identity}
	for _, hello := range c.router.greetMembers(ctx) {
		if hello.Server != c.cfg.ID && !hello.Formation.Conflicts(c.cfg.Mux.Incarnation()) {
			list = append(list, hello.Directory)
		}
	}
	return list
}

func (c maintenanceCluster) OldestHold(now time.Time) time.Time { return c.holds.horizon(now) }

// previewedCluster has a recent map even after a restart, before group 0 has a leader.
type previewedCluster struct{ maintenanceCluster }

func (c previewedCluster) Map(context.Context, bool) (*meta.MapReply, error) {
	return read(c.replicas.root.group.Preview, c.replicas.mapFrom)
}
