package recovery

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

const (
	askTimeout = 3 * time.Second // after which a server counts as lost
	pollPause  = 100 * time.Millisecond
)

// Cluster is the connection to the servers.
type Cluster struct {
	Meta *metaclient.Client
	Key  *trust.Key
	// GiveUp has the drive groups that the operator has declared lost with all their replicas.
	GiveUp []uint32
}

// Survey asks the given metadata servers, all that they know of, and the chunk servers.
func (c Cluster) Survey(ctx context.Context) (*Survey, error) {
	s := &Survey{Servers: map[uint32]*meta.SurvivorReply{}, Witnessed: map[uint32]chunk.Position{}, GiveUp: c.GiveUp}
	asked := map[string]bool{}
	for next := c.Meta.Servers(); len(next) > 0; {
		replies, failures := make([]*meta.SurvivorReply, len(next)), make([]error, len(next))
		var wg sync.WaitGroup
		for i, address := range next {
			if !asked[address] {
				asked[address] = true
				wg.Go(func() { replies[i], failures[i] = c.ask(ctx, address) })
			}
		}
		wg.Wait()
		next = nil
		for i, r := range replies {
			if failures[i] != nil {
				return nil, failures[i]
			} else if r == nil {
				continue
			}
			if err := s.add(r); err != nil {
				return nil, err
			}
			for _, replica := range r.Replicas {
				for _, voter := range replica.Voters {
					next = append(next, voter.Address)
				}
			}
		}
	}
	if len(s.Servers) == 0 {
		asking, cancel := context.WithTimeout(ctx, askTimeout)
		defer cancel()
		if err := c.Meta.Any(asking, meta.CallHello, &meta.Empty{}, new(meta.HelloReply)); errs.Is(err, errs.Mismatch) {
			return nil, err
		}
		return nil, errs.E("", errs.Unavailable, "no metadata server answers", nil).
			WithHint("start those that still have their directories, with their usual flags, and check --servers and --key")
	}
	if root := s.newest(0, 0); root != 0 {
		return s, c.askChunkServers(ctx, s, s.Servers[root].Map)
	}
	return s, nil
}

func (s *Survey) add(r *meta.SurvivorReply) error {
	for id, other := range s.Servers {
		if other.Formation.Conflicts(r.Formation) {
			text := fmt.Sprintf("metaserver-%d belongs to %s, and metaserver-%d to %s", id, other.Formation.Describe(), r.Server.ID, r.Formation.Describe())
			return errs.E("", errs.Mismatch, text, nil).WithHint("stop the servers of the cluster that you do not want to recover")
		}
	}
	s.Servers[uint32(r.Server.ID)] = r
	return nil
}

// ask returns nil for a server that is down. One that is up is never left out, because it
// may have the newest data.
func (c Cluster) ask(ctx context.Context, address string) (*meta.SurvivorReply, error) {
	hello, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	if err := c.Meta.At(hello, address, meta.CallHello, &meta.Empty{}, new(meta.HelloReply)); err != nil {
		return nil, ctx.Err()
	}
	r := new(meta.SurvivorReply)
	switch err := c.Meta.At(ctx, address, meta.CallSurvivor, &meta.SurvivorCall{AllDrivesOf: c.GiveUp}, r); {
	case errs.Is(err, errs.Unsupported):
		return nil, errs.E("", errs.Version, "the metadata server at "+address+" is too old for this command", nil).WithHint("restart it with this program")
	case err != nil:
		return nil, errs.E("", errs.Other, "the metadata server at "+address, err)
	}
	return r, nil
}

func (c Cluster) askChunkServers(ctx context.Context, s *Survey, m *meta.MapReply) error {
	cluster, err := metaclient.Cluster(m.Cluster)
	if err != nil {
		return err
	}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, server := range m.ChunkServers {
		wg.Go(func() {
			grant := chunk.Grant{Cluster: cluster, Rights: chunk.RightRead, Expires: time.Now().Add(time.Hour).Unix()}
			grant.SetFormation(m.Formation)
			positions, err := c.positions(ctx, server.Address, grant)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				s.SilentChunkServers = append(s.SilentChunkServers, uint32(server.ID))
			}
			for group, p := range positions {
				if s.Witnessed[uint32(group)].Before(p) {
					s.Witnessed[uint32(group)] = p
				}
			}
		})
	}
	wg.Wait()
	slices.Sort(s.SilentChunkServers)
	return nil
}

// positions asks a chunk server about every group that there can be.
func (c Cluster) positions(ctx context.Context, address string, grant chunk.Grant) (list []chunk.Position, err error) {
	client, err := chunkclient.Dial(chunkclient.Config{Addr: address, Dial: rpc.Secured{Network: rpc.TCP{}, Server: c.Key.Public()}.Dial})
	if err != nil {
		return nil, err
	}
	defer client.Close()
	for ; grant.Owner.Group <= meta.MaxGroups; grant.Owner.Group++ {
		grant.Sign(c.Key)
		ctx, cancel := context.WithTimeout(ctx, askTimeout)
		report, err := client.Report(ctx, grant, chunk.Position{}, nil)
		cancel()
		if err != nil {
			return list, err
		}
		list = append(list, report.Position)
	}
	return list, nil
}

// Apply has each server do its part, and waits until all groups have leaders.
func (c Cluster) Apply(ctx context.Context, s *Survey, p *Plan) error {
	order := slices.DeleteFunc(slices.Sorted(maps.Keys(p.parts)), func(id uint32) bool { return id == p.root })
	if p.parts[p.root] != nil { // first, because the others join it
		order = slices.Insert(order, 0, p.root)
	}
	for _, id := range order {
		if err := c.restart(ctx, s.Servers[id], p.parts[id]); err != nil {
			return errs.E("", errs.Unavailable, fmt.Sprintf("metaserver-%d has not done its part", id), err).
				WithHint("see its log; once it runs, run this command again")
		}
	}
	for group := range uint32(s.Servers[p.root].Map.Groups + 1) {
		if err := c.Meta.Leader(ctx, group, meta.CallGroup, &meta.GroupCall{Group: group, Brief: true, Paged: true}, new(meta.GroupReply)); err != nil {
			return err
		}
	}
	p.Applied = true
	for i := range p.Groups {
		if err := c.awaitReplays(ctx, &p.Groups[i]); err != nil {
			return errs.E("", errs.Unavailable, "the cluster is recovered, but the mounts' write logs have not been replayed yet", err).
				WithHint("follow `agentdrive status`")
		}
	}
	return nil
}

// awaitReplays waits until the group's leader has tried each write log, and records those that failed.
func (c Cluster) awaitReplays(ctx context.Context, g *Group) error {
	for pending := len(g.replayed) > 0; pending; {
		var reply meta.GroupReply
		if err := retry.Sleep(ctx, pollPause); err != nil {
			return err
		}
		if err := c.Meta.Leader(ctx, g.Group, meta.CallGroup, &meta.GroupCall{Group: g.Group, Brief: true, Paged: true}, &reply); err != nil {
			return err
		}
		pending, g.LostWrites, g.WaitingLogs = false, reply.LostWriteLogs, nil
		for _, log := range reply.WriteLogs {
			if _, ending := g.replayed[log.Session]; ending && log.Failure != "" {
				g.WaitingLogs = append(g.WaitingLogs, log.Failure)
			} else if ending {
				pending = true
			}
		}
	}
	return nil
}

func (c Cluster) restart(ctx context.Context, before *meta.SurvivorReply, part *meta.RecoverCall) error {
	// The server may stop before its reply is out.
	if err := c.Meta.At(ctx, before.Server.Address, meta.CallRecover, part, &meta.Empty{}); err != nil && !errs.Is(err, errs.Unavailable) {
		return err
	}
	for {
		if now, _ := c.ask(ctx, before.Server.Address); now != nil && now.Started != before.Started {
			return nil
		}
		if err := retry.Sleep(ctx, pollPause); err != nil {
			return err
		}
	}
}
