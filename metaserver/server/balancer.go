package server

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"slices"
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
	s         *Server
	downSince map[uint32]time.Time // by server
}

func (b *balancer) pass(ctx context.Context) error {
	s := b.s
	if !s.root.isLeading() || s.clusterVersion() < meta.ClusterV3 {
		b.downSince = nil
		s.surveyed.Store(nil)
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	view, err := s.clusterMap(ctx, &meta.MapCall{})
	if err != nil {
		return err
	}
	c := s.survey(ctx, view)
	s.surveyed.Store(&layout.Cluster{Groups: c.Groups, InUse: c.InUse, Unlisted: c.Unlisted})
	if c.Groups, err = s.withDrives(c.Groups); err != nil {
		return err
	}
	returned := b.noteOutages(c.Servers, view.DownAfter)
	if view.Layout == nil {
		if len(c.Servers) > defaultReplicas || c.Full(meta.DefaultGroupSize) || s.unlistedGroup() > s.cfg.Groups {
			return s.changeLayout(ctx, &meta.PolicyCall{})
		}
		return nil
	}
	if voters := c.Unlisted[c.InUse+1]; len(voters) > 0 {
		return s.relistGroup(ctx, view, voters)
	}
	current := *view.Layout
	current.MinGroups = max(current.MinGroups, s.cfg.Groups)
	if returned { // it leads nothing
		current.BalancedFor = nil
	}
	plan := layout.Next(current, c)
	if plan.InUse != c.InUse || !reflect.DeepEqual(&plan.Layout, view.Layout) {
		return s.commitLayout(ctx, view, plan.Layout, plan.InUse)
	}
	if t := plan.Transfer; t.Group != 0 {
		s.cfg.Log.Info("moving the leadership of a drive group", "group", t.Group, "to", t.To)
		if err := s.callGroup(ctx, t.Group, meta.CallTransfer, &t, &meta.Empty{}); !errs.Is(err, errs.Again) {
			return err
		}
	}
	return nil
}

// noteOutages sets Out, and reports whether a server has come back.
func (b *balancer) noteOutages(servers []layout.Server, downAfter time.Duration) (returned bool) {
	now, before := b.s.cfg.Clock.Now(), b.downSince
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
func (s *Server) commitLayout(ctx context.Context, view *meta.MapReply, next meta.GroupLayout, inUse uint32) error {
	next.Revision++
	if _, err := s.root.submit(ctx, &state.SetLayout{Layout: next, InUse: inUse}); err != nil {
		return err
	}
	for i, placement := range next.Groups {
		group := uint32(i + 1)
		if old := view.Layout.Of(group); !slices.Equal(old.Wanted(), placement.Wanted()) {
			s.cfg.Log.Info("placing a drive group", "group", group, "from", old.Servers, "to", placement.Wanted())
		}
	}
	return nil
}

// changeLayout applies the settings of the layout in q. It gives the cluster a layout if it has none.
func (s *Server) changeLayout(ctx context.Context, q *meta.PolicyCall) error {
	for {
		view, err := s.clusterMap(ctx, &meta.MapCall{Fresh: true})
		if err != nil {
			return err
		}
		next, err := s.layoutOf(ctx, view)
		if err == nil {
			next.Replicas, next.GroupSize = cmp.Or(uint32(q.MetadataReplicas), next.Replicas), cmp.Or(q.GroupSize, next.GroupSize)
			next.MinGroups, next.BalancedFor = cmp.Or(uint32(q.Groups), next.MinGroups), nil
			err = s.commitLayout(ctx, view, next, uint32(view.Groups))
		}
		if !errs.Is(err, errs.Again) || s.pause(ctx, retryPause) != nil {
			return err
		}
	}
}

// layoutOf returns the cluster's layout, or else one that describes the groups as they are.
// Groups that tolerate two failures go on doing so.
func (s *Server) layoutOf(ctx context.Context, view *meta.MapReply) (meta.GroupLayout, error) {
	if view.Layout != nil {
		return *view.Layout, nil
	}
	l := meta.GroupLayout{Replicas: defaultReplicas, GroupSize: meta.DefaultGroupSize}
	for group := uint32(1); int(group) <= view.Groups; group++ {
		var members membersReply
		if err := s.callGroup(ctx, group, callMembers, &meta.GroupCall{Group: group}, &members); err != nil {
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
	case view.ClusterVersion < meta.ClusterV3:
		return errs.E("", errs.Version, "placing drive groups needs cluster version 3", nil).WithHint("upgrade and start all metadata servers")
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
