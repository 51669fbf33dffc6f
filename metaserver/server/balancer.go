package server

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/layout"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// The numbers of replicas that a drive group can have.
const (
	defaultReplicas = 3
	largeReplicas   = 5
)

// balancer changes the layout while this server leads group 0.
type balancer struct {
	cfg        *Config
	background *background
	replicas   *replicaSet
	router     *router

	surveyed  atomic.Pointer[layout.Cluster] // nil unless this server leads group 0
	downSince map[uint32]time.Time           // by server; owned by pass
	drives    driveCounter
}

func (b *balancer) pass(ctx context.Context) error {
	if !b.replicas.root.isLeading() || b.replicas.clusterVersion() < meta.GateGroupLayout {
		b.downSince = nil
		b.surveyed.Store(nil)
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	view, err := b.replicas.clusterMap(ctx, &meta.MapCall{})
	if err != nil {
		return err
	}
	c := b.survey(ctx, view)
	b.surveyed.Store(&layout.Cluster{Groups: c.Groups, InUse: c.InUse, Unlisted: c.Unlisted})
	if c.Groups, err = b.withDrives(c.Groups); err != nil {
		return err
	}
	returned := b.noteOutages(c.Servers, view.DownAfter)
	if view.Layout == nil {
		if len(c.Servers) > defaultReplicas || c.Full(meta.DefaultGroupSize) || b.unlistedGroup() > b.cfg.Groups {
			return b.changeLayout(ctx, &meta.PolicyCall{})
		}
		return nil
	}
	if voters := c.Unlisted[c.InUse+1]; len(voters) > 0 {
		return b.relistGroup(ctx, view, voters)
	}
	current := *view.Layout
	current.MinGroups = max(current.MinGroups, b.cfg.Groups)
	if returned { // it leads nothing
		current.BalancedFor = nil
	}
	plan := layout.Next(current, c)
	if plan.InUse != c.InUse || !reflect.DeepEqual(&plan.Layout, view.Layout) {
		return b.commitLayout(ctx, view, plan.Layout, plan.InUse)
	}
	if t := plan.Transfer; t.Group != 0 {
		b.cfg.Log.Info("moving the leadership of a drive group", "group", t.Group, "to", t.To)
		if err := b.router.callGroup(ctx, t.Group, meta.CallTransfer, &t, &meta.Empty{}); !errs.Is(err, errs.Again) {
			return err
		}
	}
	return nil
}

// noteOutages sets Out, and reports whether a server has come back.
func (b *balancer) noteOutages(servers []layout.Server, downAfter time.Duration) (returned bool) {
	now, before := b.cfg.Clock.Now(), b.downSince
	b.downSince = map[uint32]time.Time{}
	for i, server := range servers {
		since, wasDown := before[server.ID]
		if server.Up {
			returned = returned || wasDown
			continue
		}
		b.downSince[server.ID] = cmp.Or(since, now)
		servers[i].Out = wasDown && now.Sub(since) >= downAfter
	}
	return returned
}

// commitLayout replaces the layout of view. errs.Again: it is no longer the current one.
func (b *balancer) commitLayout(ctx context.Context, view *meta.MapReply, next meta.GroupLayout, inUse uint32) error {
	next.Revision++
	if _, err := b.replicas.root.submit(ctx, &state.SetLayout{Layout: next, InUse: inUse}); err != nil {
		return err
	}
	for i, placement := range next.Groups {
		group := uint32(i + 1)
		if old := view.Layout.Of(group); !slices.Equal(old.Wanted(), placement.Wanted()) {
			b.cfg.Log.Info("placing a drive group", "group", group, "from", old.Servers, "to", placement.Wanted())
		}
	}
	return nil
}

// changeLayout applies the settings of the layout in q. It gives the cluster a layout if it has none.
func (b *balancer) changeLayout(ctx context.Context, q *meta.PolicyCall) error {
	for {
		view, err := b.replicas.clusterMap(ctx, &meta.MapCall{Fresh: true})
		if err != nil {
			return err
		}
		next, err := b.layoutOf(ctx, view)
		if err == nil {
			next.Replicas, next.GroupSize = cmp.Or(uint32(q.MetadataReplicas), next.Replicas), cmp.Or(q.GroupSize, next.GroupSize)
			next.MinGroups, next.BalancedFor = cmp.Or(uint32(q.Groups), next.MinGroups), nil
			err = b.commitLayout(ctx, view, next, uint32(view.Groups))
		}
		if !errs.Is(err, errs.Again) || b.background.pause(ctx, retryPause) != nil {
			return err
		}
	}
}

// layoutOf returns the cluster's layout, or else one that describes the groups as they are.
// Groups that tolerate two failures go on doing so.
func (b *balancer) layoutOf(ctx context.Context, view *meta.MapReply) (meta.GroupLayout, error) {
	if view.Layout != nil {
		return *view.Layout, nil
	}
	l := meta.GroupLayout{Replicas: defaultReplicas, GroupSize: meta.DefaultGroupSize}
	for group := uint32(1); int(group) <= view.Groups; group++ {
		members, err := b.router.members(ctx, group)
		if err != nil {
			return l, err
		}
		l.Groups = append(l.Groups, meta.GroupPlacement{Servers: members.Voters})
		if len(members.Voters) >= largeReplicas {
			l.Replicas = largeReplicas
		}
	}
	return l, nil
}

// checkLayoutSettings validates the settings of the layout in q.
func checkLayoutSettings(q *meta.PolicyCall, view *meta.MapReply) error {
	switch {
	case view.ClusterVersion < meta.GateGroupLayout:
		return errOldCluster("placing drive groups needs", meta.GateGroupLayout)
	case q.MetadataReplicas != 0 && q.MetadataReplicas != defaultReplicas && q.MetadataReplicas != largeReplicas:
		return errs.E("", errs.Invalid, fmt.Sprintf("a drive group has 3 or 5 replicas, not %d", q.MetadataReplicas), nil)
	case q.MetadataReplicas > len(view.MetaServers):
		return errs.E("", errs.Refused, fmt.Sprintf("%d replicas need as many metadata servers, and there are %d", q.MetadataReplicas, len(view.MetaServers)), nil).
			WithHint("start more with --join first")
	case q.GroupSize != 0 && q.GroupSize < meta.MinGroupSize:
		return errs.E("", errs.Invalid, fmt.Sprintf("the size of a group must be at least %d MiB", meta.MinGroupSize>>20), nil)
	case q.Groups != 0 && (q.Groups < view.Groups || q.Groups > meta.MaxGroups):
		return errs.E("", errs.Refused, fmt.Sprintf("cannot change the number of drive groups from %d to %d", view.Groups, q.Groups), nil).
			WithHint(fmt.Sprintf("it can only be raised, up to %d", meta.MaxGroups))
	}
	return nil
}

// relistGroup puts the next group to use again where it is.
func (b *balancer) relistGroup(ctx context.Context, view *meta.MapReply, voters []uint32) error {
	next, group := *view.Layout, uint32(view.Groups)+1
	next.Groups, next.BalancedFor = slices.Clone(next.Groups), nil
	if len(next.Groups) == view.Groups {
		next.Groups = append(next.Groups, meta.GroupPlacement{})
	}
	next.Groups[group-1].Servers = voters
	b.cfg.Log.Warn("group 0 has forgotten a drive group; using it again", "group", group)
	return b.commitLayout(ctx, view, next, group)
}

func (b *balancer) setPolicy(ctx context.Context, q *meta.PolicyCall) (*meta.Empty, error) {
	if q.Copies < 0 || q.Copies > 3 || q.DownAfter < 0 {
		return nil, errs.E("", errs.Invalid, fmt.Sprintf("invalid settings: %d copies, down after %v", q.Copies, q.DownAfter), nil)
	}
	if q.CompressAfter != 0 && !meta.IsValidCompressAfter(q.CompressAfter) {
		return nil, errs.Invalidf("invalid setting: compress after %v", q.CompressAfter)
	}
	if q.ChangesLayout() {
		b.awaitVersion(ctx, meta.GateGroupLayout)
	}
	view, err := b.replicas.membershipView(ctx)
	if err == nil && q.ChangesLayout() {
		err = checkLayoutSettings(q, view)
	}
	if err == nil && q.CompressAfter != 0 {
		_, err = b.replicas.inGroup(ctx, 0, &state.SetCompression{After: int64(q.CompressAfter)})
	}
	if err == nil {
		_, err = b.replicas.inGroup(ctx, 0, &state.SetPolicy{Copies: uint32(q.Copies), DownAfter: uint64(q.DownAfter)})
	}
	if err == nil && q.ChangesLayout() {
		err = b.changeLayout(ctx, q)
	}
	return &meta.Empty{}, err
}

// awaitVersion waits briefly for a version. The groups of a new cluster serve up to one
// maintenance pass before they have it.
func (b *balancer) awaitVersion(ctx context.Context, version meta.ClusterVersion) {
	ctx, cancel := context.WithTimeout(ctx, 2*maintenancePause)
	defer cancel()
	for b.replicas.clusterVersion() < version {
		if b.background.pause(ctx, retryPause) != nil {
			return
		}
	}
}

// survey asks all metadata servers for their replicas. The loads are bytes of metadata only.
func (b *balancer) survey(ctx context.Context, view *meta.MapReply) layout.Cluster {
	peers := slices.SortedFunc(slices.Values(view.MetaServers), func(x, y meta.ServerInfo) int { return cmp.Compare(x.ID, y.ID) })
	replies := askEach[replicasReply](withClusterIncarnation(ctx, view.Formation), b.router, peers, callReplicas, &meta.Empty{})
	c := layout.Cluster{Groups: map[uint32]layout.Group{}, InUse: uint32(view.Groups), Unlisted: map[uint32][]uint32{}}
	voters, _ := b.replicas.root.members()
	for i, r := range replies {
		id := uint32(peers[i].ID)
		if r.Server.Up = r.Server.ID == id && slices.Contains(voters, id); !r.Server.Up {
			r = replicasReply{Server: layout.Server{ID: id}}
		}
		r.Server.Current = view.Layout != nil && r.Revision == view.Layout.Revision
		maps.Copy(c.Unlisted, r.Unlisted)
		for group, bytes := range r.Leads {
			c.Groups[group] = layout.Group{Leader: id, Load: bytes, Placed: r.Server.Current && slices.Contains(r.Placed, group)}
		}
		if view.StateOf(meta.ServerRef{Role: meta.MetaServer, ID: id}) != meta.ServerRemoved {
			c.Servers = append(c.Servers, r.Server)
		}
	}
	return c
}

// withDrives returns the groups of a survey with their drives added to the loads.
func (b *balancer) withDrives(surveyed map[uint32]layout.Group) (map[uint32]layout.Group, error) {
	groups := maps.Clone(surveyed)
	counts, err := b.drives.count(b.replicas.root)
	for id, n := range counts {
		if g, ok := groups[id]; ok {
			g.Load += n * layout.DriveBytes
			groups[id] = g
		}
	}
	return groups, err
}

// leastLoadedGroup chooses the group of a new drive among those that had a leader at the
// last survey. It returns 0 if their sizes do not matter; group 0 then counts the drives,
// which is exact also for concurrent creations.
func (b *balancer) leastLoadedGroup() (best uint32) {
	c := b.surveyed.Load()
	if c == nil {
		return 0
	}
	groups, err := b.withDrives(c.Groups)
	matters := false
	for id := uint32(1); id <= c.InUse && err == nil; id++ {
		g, led := groups[id]
		matters = matters || c.Groups[id].Load >= layout.DriveBytes || !led && b.replicas.dir.placed.Load()
		if led && (best == 0 || g.Load < groups[best].Load) {
			best = id
		}
	}
	if !matters {
		return 0
	}
	return best
}

// unlistedGroup returns the highest such group here or in the last survey, or 0.
func (b *balancer) unlistedGroup() (highest uint32) {
	groups := b.replicas.unlistedReplicas()
	if c := b.surveyed.Load(); c != nil {
		maps.Copy(groups, c.Unlisted)
	}
	for id := range groups {
		if b.replicas.isSpare(id) {
			highest = max(highest, id)
		}
	}
	return highest
}

func (b *balancer) acceptRecovery(ctx context.Context, q *recoveryClaim) (*meta.Empty, error) {
	view, err := b.replicas.clusterMap(ctx, &meta.MapCall{Fresh: true})
	if err != nil {
		return nil, err
	}
	switch placement := view.Layout.Of(q.Group); {
	case placement.Recovery == q.ID || len(placement.Servers) == 0: // deleteUnused decides about an unknown group
		return &meta.Empty{}, nil
	case placement.Recovery != q.Previous:
		return nil, errs.E("", errs.Refused, "the group was recovered on another server; start that one, "+
			"or if it is lost too, run `agentdrive cluster recover --group` here again", nil)
	}
	view.Layout.Groups[q.Group-1].Recovery = q.ID
	return &meta.Empty{}, b.commitLayout(ctx, view, *view.Layout, uint32(view.Groups))
}
