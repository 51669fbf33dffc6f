package sandbox

import (
	"fmt"
	"net/http"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/kernel"
)

// awaitsMemory reports whether r's first start has to wait for the host.
func (s *Service) awaitsMemory(r *resource) bool {
	if r.Status.Instance > 0 || r.Phase != Deploying || awaitsFirstImage(r) || !s.Memory.Read().Short() {
		return false
	}
	r.Note(kernel.Event{Type: "capacity", Status: Deploying, Message: "waiting, because the host is short of memory"})
	return true
}

func hostFull(waited time.Duration) error {
	return &api.Problem{
		Status: http.StatusTooManyRequests, Code: "TOO_MANY_REQUESTS",
		Message: fmt.Sprintf("the host is still short of memory after %v, so the sandbox was not created; delete other sandboxes, or try again later", waited),
	}
}

func (s *Service) warnIfOversized(r *resource) {
	if total := s.Memory.Read().TotalMiB; total > 0 && r.Spec.Memory > total {
		r.Note(kernel.Event{Type: "warning", Message: fmt.Sprintf(
			"the sandbox may use %d MiB, but the host has only %d MiB; set a lower limit, or it can exhaust the host's memory", r.Spec.Memory, total)})
	}
}

func noteOOMKills(r *resource, kills int) {
	if kills > r.Status.OOMKills {
		r.Status.OOMKills = kills
		r.Note(kernel.Event{Type: "memory", Message: fmt.Sprintf("processes killed for lack of memory: %d; the sandbox's limit is %d MiB", kills, r.Spec.Memory)})
	}
}
