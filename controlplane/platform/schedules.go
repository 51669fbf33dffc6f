package platform

import (
	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/service/schedule"
)

// scheduleServices adds the schedules of sandboxes. They share the encryption of
// agents, which must be set up first.
func (p *Platform) scheduleServices() []api.Service {
	if len(p.served) == 0 {
		return nil
	}
	s := schedule.New(schedule.Config{Records: p.Records, Sandboxes: p.sandboxes, Secrets: p.vault, Log: p.Log})
	p.sandboxes.Ended, p.loops = append(p.sandboxes.Ended, s.RemoveAll), append(p.loops, s.Run)
	return []api.Service{s}
}
