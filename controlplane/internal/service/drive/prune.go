package drive

import (
	"context"
	"sync"
	"time"

	"agentdrive/metaserver/meta"
)

// pruneInterval keeps a change to the labels of many workloads from listing them all for each.
const pruneInterval = time.Minute

// retiringTokens are Tokens that can drop the revocations of workloads that have ended.
type retiringTokens interface {
	Retire(ctx context.Context, d meta.DriveInfo, listed time.Time, live []string) error
}

// recentDrives is a set whose members leave after pruneInterval.
type recentDrives struct{ members sync.Map }

func (r *recentDrives) add(id meta.DriveID) (added bool) {
	_, present := r.members.LoadOrStore(id, true)
	if !present {
		time.AfterFunc(pruneInterval, func() { r.members.Delete(id) })
	}
	return !present
}

// pruneRevocations only saves space, so a failure is left to a later change of permissions.
func (s *Service) pruneRevocations(ctx context.Context, r *resource) {
	tokens, ok := s.Tokens.(retiringTokens)
	if !ok || !s.pruned.add(r.Status.Drive) {
		return
	}
	listed := time.Now()
	running, err := s.Workloads.Running(ctx, r.Workspace)
	if err != nil {
		return
	}
	var live []string
	for _, w := range running {
		live = append(live, w.ID)
	}
	_ = tokens.Retire(ctx, s.info(r), listed, live)
}
