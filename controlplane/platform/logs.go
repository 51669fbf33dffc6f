package platform

import (
	"context"
	"net/http"
	"path/filepath"
	"sync"

	"agentdrive/controlplane/internal/logmirror"
)

func (p *Platform) mirrorsLogs() bool { return p.MirrorLogs && p.WorkloadLogs != "" }

// afterLogs holds requests while a new leader restores the logs, which would seem empty.
func (p *Platform) afterLogs(next http.Handler) http.Handler {
	if !p.mirrorsLogs() {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case <-p.logsRestored:
			next.ServeHTTP(w, r)
		case <-r.Context().Done():
		}
	})
}

// mirrorLogs takes over the logs of the last leader, and keeps them for the next until
// stop is called. The loops must start after it and end before stop.
func (p *Platform) mirrorLogs(ctx context.Context) (stop func()) {
	if !p.mirrorsLogs() {
		return func() {}
	}
	defer close(p.logsRestored)
	m := &logmirror.Mirror{
		Records: p.Records, IDFile: filepath.Join(p.WorkloadLogs, "disk-id"), Log: p.Log,
		Sources: map[string]logmirror.Source{"workload": {Dir: p.WorkloadLogs, Pattern: "*/*"}},
	}
	if host, ok := p.agent.(BuildHost); ok && host.BuildConfig().Dir != "" {
		m.Sources["build"] = logmirror.Source{Dir: host.BuildConfig().Dir, Pattern: "*/*.log"}
	}
	if err := m.Restore(ctx); err != nil {
		p.Log.Error("cannot take over the logs of workloads; new lines will last only until this process ends", "err", err)
		return func() {}
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var running sync.WaitGroup
	running.Go(func() { m.Run(ctx) })
	return func() {
		cancel()
		running.Wait()
	}
}
