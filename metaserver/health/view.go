// Package health asks every server of a cluster for its state, and lists what keeps
// the cluster from being healthy. A missing answer counts as a problem.
//
// This package is not a supported API.
package health

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// askTimeout bounds each question of a status.
const askTimeout = 2 * time.Second

// listTimeout is how long Look waits for the lists of drives, from its start.
const listTimeout = 5 * time.Second

// View is the cluster as far as it answers.
type View struct {
	Map    *meta.MapReply
	Meta   []MetaState
	Chunks []ChunkState
	Groups []GroupView
	Drives []meta.DriveInfo
	// DrivesErr says why Drives is unknown.
	DrivesErr error
	// ListsLate: Drives, or those of a group, have not arrived in time. That is no problem of the cluster.
	ListsLate bool
	// Outdated: the leader has a newer Map.
	Outdated bool
}

// MetaState is one metadata server's answer.
type MetaState struct {
	ID      uint32
	Address string
	Reply   *meta.ServerReply // nil: no answer
	Err     error
	Late    bool // the time was up, so the server may only be slow
}

// ChunkState is one chunk server's answer.
type ChunkState struct {
	ID      uint32
	Address string
	Status  *chunk.Status // nil: no answer
	Health  chunk.Health
	Report  *chunk.Report // nil if the server is too old to make one
	Err     error
	// NotJoined: it answers, but has not reached the metadata servers since it started.
	NotJoined bool
	// BucketErrs has the result of reading each bucket in use: those of the S3 tier, and then the imported ones.
	BucketErrs []error
}

// GroupView is a group as its leader tells.
type GroupView struct {
	Group uint32
	Reply *meta.GroupReply // nil: no leader answers
	Err   error
}

// Check asks every server of the cluster at once. It lists no drives.
func Check(ctx context.Context, mc *metaclient.Client, key *trust.Key) (*View, error) {
	return look(ctx, mc, key, func(*View) {})
}

// Look is Check with the lists of drives and of their operations.
func Look(ctx context.Context, mc *metaclient.Client, key *trust.Key) (*View, error) {
	listing, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	return look(ctx, mc, key, func(v *View) { v.addLists(listing, mc) })
}

// addLists asks the groups that have answered for their drives.
func (v *View) addLists(ctx context.Context, mc *metaclient.Client) {
	var wg sync.WaitGroup
	failures := make([]error, len(v.Groups)+1)
	for i, g := range v.Groups {
		if g.Reply == nil {
			continue
		}
		wg.Go(func() {
			var full *meta.GroupReply
			if full, failures[i] = mc.Group(ctx, meta.GroupCall{Group: g.Group, Audit: true}); failures[i] == nil {
				g.Reply.Drives, g.Reply.Operations, g.Reply.UnlistedDrives = full.Drives, full.Operations, full.UnlistedDrives
			}
		})
	}
	if v.Groups[0].Reply != nil && !v.Map.Unconfirmed { // otherwise it has none, and the call would wait
		v.Drives, failures[len(v.Groups)] = mc.Drives(ctx)
	}
	wg.Wait()
	if err := errors.Join(failures...); err != nil && isOver(ctx) {
		v.ListsLate = true
	} else {
		v.DrivesErr = err
	}
}

// isOver reports whether the time of ctx is up. A call can fail by its deadline just before ctx does.
func isOver(ctx context.Context) bool {
	deadline, limited := ctx.Deadline()
	return limited && !time.Now().Before(deadline)
}

// look calls extend when the servers have answered, before it checks the buckets.
func look(ctx context.Context, mc *metaclient.Client, key *trust.Key, extend func(*View)) (*View, error) {
	m, err := mc.Map(ctx)
	if err != nil {
		return nil, err
	}
	cluster, err := metaclient.Cluster(m.Cluster)
	if err != nil {
		return nil, err
	}
	v := &View{
		Map: m, Meta: make([]MetaState, len(m.MetaServers)), Chunks: make([]ChunkState, len(m.ChunkServers)),
		Groups: make([]GroupView, m.Groups+1),
	}
	var wg sync.WaitGroup
	ask := func(fn func(ctx context.Context)) {
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, askTimeout)
			defer cancel()
			fn(ctx)
		})
	}
	for i, s := range m.MetaServers {
		ask(func(ctx context.Context) {
			r := new(meta.ServerReply)
			err := mc.At(ctx, s.Address, meta.CallServer, &meta.Empty{}, r)
			v.Meta[i] = MetaState{ID: uint32(s.ID), Address: s.Address, Err: err, Late: err != nil && isOver(ctx)}
			if err == nil {
				v.Meta[i].Reply = r
			}
		})
	}
	for i, s := range m.ChunkServers {
		ask(func(ctx context.Context) {
			v.Chunks[i] = ChunkState{ID: uint32(s.ID), Address: s.Address}
			v.Chunks[i].Err = v.Chunks[i].load(ctx, v.grant(cluster, key), key)
		})
	}
	for g := range v.Groups {
		ask(func(ctx context.Context) {
			r, err := mc.Group(ctx, meta.GroupCall{Group: uint32(g), Audit: true, Brief: true})
			v.Groups[g] = GroupView{Group: uint32(g), Reply: r, Err: err}
		})
	}
	// The first map may come from a follower that has not applied the last change.
	var fresh meta.MapReply
	ask(func(ctx context.Context) { _ = mc.Leader(ctx, 0, meta.CallMap, &meta.MapCall{Fresh: true}, &fresh) })
	wg.Wait()
	extend(v)
	v.awaitCopies(ctx, mc)
	v.checkBuckets(ctx, cluster, key)
	v.Outdated = fresh.Version > m.Version || fresh.Version > 0 && len(fresh.MetaServers) != len(m.MetaServers)
	return v, nil
}

// awaitCopies clears a group's repair list if it only had copies on their way, since a block is
// published before its last one is confirmed. All blocks from before Look then have all their copies.
func (v *View) awaitCopies(ctx context.Context, mc *metaclient.Client) {
	if slices.ContainsFunc(v.Chunks, func(s ChunkState) bool { return s.Status == nil }) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout+meta.CopyPatience)
	defer cancel()
	var wg sync.WaitGroup
	for _, g := range v.Groups {
		if g.Reply == nil || g.Reply.Repair.Blocks == 0 {
			continue
		}
		wg.Go(func() {
			var later meta.GroupReply
			call := meta.GroupCall{Group: g.Group, AwaitCopies: true, Brief: true, Paged: true}
			if mc.Leader(ctx, g.Group, meta.CallGroup, &call, &later) == nil && later.Repair.Blocks == 0 {
				g.Reply.Repair, g.Reply.RepairTargets = meta.RepairUse{}, nil
			}
		})
	}
	wg.Wait()
}

// grant lets status ask the chunk servers. Without the key, it is worth nothing.
func (v *View) grant(cluster [16]byte, key *trust.Key) chunk.Grant {
	// The expiry allows for a wrong clock on the operator's machine.
	g := chunk.Grant{Cluster: cluster, Rights: chunk.RightRead, Expires: time.Now().Add(time.Hour).Unix()}
	g.SetFormation(v.Map.Formation)
	if key != nil {
		g.Sign(key)
	}
	return g
}

// chunk returns the state of a chunk server, or nil if it has not joined.
func (v *View) chunk(id chunk.ServerID) *ChunkState {
	for i := range v.Chunks {
		if v.Chunks[i].ID == uint32(id) {
			return &v.Chunks[i]
		}
	}
	return nil
}

// load asks the chunk server for its status and health.
func (s *ChunkState) load(ctx context.Context, grant chunk.Grant, key *trust.Key) (err error) {
	network := rpc.Secured{Network: rpc.TCP{}}
	if key != nil {
		network.Server = key.Public()
	}
	c, err := chunkclient.Dial(chunkclient.Config{Addr: s.Address, Dial: network.Dial})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	if key != nil {
		if s.Health, err = c.Health(ctx, grant); err != nil && !errs.Is(err, errs.Unsupported) { // first, since it needs no disk
			return err
		}
		if report, err := c.Report(ctx, grant, chunk.Position{}, nil); err == nil {
			s.Report = &report
		} else if !errs.Is(err, errs.Unsupported) {
			return err
		}
	}
	joined, err := c.Joined(ctx)
	if err != nil {
		return err
	}
	s.NotJoined = !joined
	status, err := c.Status(ctx)
	if err == nil {
		status.Saved, err = c.Saved(ctx)
	}
	if err == nil {
		s.Status = &status
	}
	return err
}
