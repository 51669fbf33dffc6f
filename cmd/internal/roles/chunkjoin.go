package roles

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/engine"
	chunkserver "agentdrive/chunkserver/server"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/members"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/metaserver/state"
)

// chunkMember keeps a chunk server registered with its cluster.
type chunkMember struct {
	config cluster.ServerConfig
	mc     *metaclient.Client
	memory members.Memory
	server *chunkserver.Server
	store  *engine.Store
	log    *slog.Logger

	startedEmpty bool // see meta.RegisterCall
	joined       atomic.Bool
}

// run joins the cluster, as long as that takes. It returns when ctx ends or the server
// is no longer a member.
func (m *chunkMember) run(ctx context.Context) error {
	for {
		attempt, cancel := context.WithTimeout(ctx, 10*time.Second)
		version, err := m.register(attempt)
		cancel()
		switch {
		case err == nil:
			m.startedEmpty = false
			m.joined.Store(true)
			m.log.Info("joined the cluster")
			select {
			case err = <-m.watch(version):
			case <-ctx.Done():
			}
			return err
		case ctx.Err() != nil:
			return nil
		case errs.Is(err, errs.Unavailable) || errs.Is(err, errs.Timeout):
			m.log.Warn("cannot join the cluster yet", "err", err, "hint", errs.HintOf(err))
		default:
			return err
		}
	}
}

// register returns the version of the map that has this server.
func (m *chunkMember) register(ctx context.Context) (version uint64, err error) {
	host, err := os.Hostname()
	if err != nil {
		return 0, errs.E("server.join", errs.IO, "host name", err)
	}
	c := &m.config
	call := &meta.RegisterCall{
		Cluster:      hexID(c.Cluster),
		Server:       meta.ServerInfo{ID: chunk.ServerID(c.ID), Address: c.Address(), Host: host, Rack: c.Rack, Zone: c.Zone},
		Incarnation:  m.store.Incarnation(),
		Formation:    m.server.Formation(),
		StartedEmpty: m.startedEmpty,
	}
	if err := m.checkOldCluster(ctx, call); err != nil {
		return 0, err
	}
	var joined meta.MapReply
	if err := m.mc.Leader(ctx, 0, meta.CallRegister, call, &joined); err != nil {
		return 0, err
	}
	if err := m.server.SetFormation(joined.Formation); err != nil { // a full disk must not keep it out
		m.log.Warn("cannot record the cluster incarnation; will retry", "err", err)
	}
	m.remember(&joined)
	return joined.Version, nil
}

func (m *chunkMember) remember(view *meta.MapReply) {
	if err := m.memory.Save(view); err != nil {
		m.log.Debug("cannot record the metadata servers; will retry", "err", err)
	}
}

// checkOldCluster makes the check that a leader of an earlier release does not.
func (m *chunkMember) checkOldCluster(ctx context.Context, call *meta.RegisterCall) error {
	var current meta.MapReply
	err := m.mc.Leader(ctx, 0, meta.CallMap, &meta.MapCall{Fresh: true}, &current)
	if err != nil || !current.Formation.IsZero() || current.Cluster != call.Cluster {
		return err
	}
	status, err := m.store.Status(ctx)
	if err != nil {
		return err
	}
	return current.CheckJoin(call.Server.ID, call.Formation, status.Blocks)
}

// watch reports why a server that registered at a map version must stop: it has been
// removed, another has taken over its ID, or the metadata is of another cluster incarnation now.
// Until then it passes the cluster's setting for compression on to the store.
func (m *chunkMember) watch(registered uint64) <-chan error {
	ended, ref := make(chan error, 1), meta.ChunkRef(chunk.ServerID(m.config.ID))
	compression := compressionSchedule{store: m.store, hidden: m.hiddenDrives}
	m.mc.WatchMap(func(ctx context.Context, view *meta.MapReply) {
		err := m.followClusterIncarnation(ctx)
		if view.StateOf(ref) == meta.ServerRemoved {
			err = state.RemovedError(ref)
		} else if err == nil && view.Version > registered && !view.HasChunkServer(chunk.ServerID(ref.ID)) {
			_, failure := m.register(ctx)
			m.log.Warn("the cluster has forgotten this server; joining again", "err", failure)
		}
		for _, s := range view.ChunkServers {
			if uint32(s.ID) == ref.ID && s.Address != m.config.Address() && view.Version > registered {
				err = errs.E("", errs.Exist, fmt.Sprintf("another server at %s has joined as %s", s.Address, ref), nil).
					WithHint("run only one server for each --id")
			}
		}
		if err != nil && len(ended) == 0 {
			ended <- err
		}
		if err == nil {
			m.remember(view)
		}
		if err := compression.advance(ctx, view.Compression(), time.Now()); err != nil {
			m.log.Debug("compression waits for the list of volumes", "err", err)
		}
	})
	return ended
}

// followClusterIncarnation registers again if a metadata server names another cluster incarnation than
// this server's. The leader then refuses it, or it adopts that of an upgraded cluster.
func (m *chunkMember) followClusterIncarnation(ctx context.Context) error {
	var hello meta.HelloReply
	if m.mc.Any(ctx, meta.CallHello, &meta.Empty{}, &hello) != nil || hello.Formation == m.server.Formation() {
		return nil
	}
	if _, err := m.register(ctx); errs.Is(err, errs.Mismatch) {
		return err
	}
	return nil
}

// locator lets a chunk server look up cold blocks.
func locator(mc *metaclient.Client) chunkserver.Locator {
	return func(ctx context.Context, group uint32, id chunk.BlockID) (*chunk.ColdBlock, error) {
		var reply meta.LocateReply
		err := mc.Leader(ctx, group, meta.CallLocate, &meta.LocateCall{Group: group, Block: id, Decrypts: true, ReadsSources: true, KnowsServices: true}, &reply)
		if errs.Is(err, errs.Unsupported) { // a leader of the first release has no cold blocks
			return nil, nil
		}
		return reply.Cold, err
	}
}

// lister lets a chunk server ask about its provisional copies.
func lister(mc *metaclient.Client, server chunk.ServerID) func(context.Context, uint32, uint64, chunk.BlockID) (bool, error) {
	return func(ctx context.Context, group uint32, drive uint64, id chunk.BlockID) (bool, error) {
		var reply meta.ListedReply
		err := mc.Leader(ctx, group, meta.CallListed, &meta.ListedCall{Group: group, Drive: meta.DriveID(drive), Copy: meta.BlockCopy{ID: id, Server: server}}, &reply)
		return reply.Listed, err
	}
}

// residenceFinder lets a chunk server ask about the moves of a drive.
func residenceFinder(mc *metaclient.Client) func(context.Context, uint32, uint64) ([]uint32, bool, error) {
	return func(ctx context.Context, group uint32, drive uint64) ([]uint32, bool, error) {
		var reply meta.ResidenceReply
		err := mc.Leader(ctx, group, meta.CallResidence, &meta.GroupDriveCall{Group: group, Drive: meta.DriveID(drive)}, &reply)
		if errs.Is(err, errs.Unsupported) { // no drive moves while a leader is that old
			err = nil
		}
		return reply.Earlier, reply.Away, err
	}
}
