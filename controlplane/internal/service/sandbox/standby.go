package sandbox

import (
	"time"

	"agentdrive/controlplane/node"
)

const lookEveryInStandby = time.Minute

func (s *Service) inStandby(r *resource) bool {
	agent, ok := s.Agent.(node.Standby)
	return ok && r.Phase == Deployed && agent.InStandby(instance(r, r.Status.Instance))
}

// allowStandby returns when to look at r again. Sandboxes in standby are all
// looked at together, so that they share one listing of the host. Pods are not, since they can be evicted.
func (s *Service) allowStandby(r *resource, now time.Time) (next time.Time) {
	if agent, ok := s.Agent.(node.Standby); ok && r.Phase == Deployed {
		agent.AllowStandby(instance(r, r.Status.Instance))
	}
	if _, evictable := s.Agent.(node.Locator); s.inStandby(r) && !evictable {
		return now.Truncate(lookEveryInStandby).Add(lookEveryInStandby)
	}
	return now.Add(lookEvery)
}
