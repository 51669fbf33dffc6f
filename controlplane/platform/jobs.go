package platform

import (
	"context"
	"net/http"
	"strings"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/service/job"
	"agentdrive/metaserver/meta"
)

// jobServices adds jobs. They share the encryption of agents, which must be set up first.
func (p *Platform) jobServices() []api.Service {
	if len(p.served) == 0 {
		return nil
	}
	s := job.New(job.Config{
		Records: p.Records, Runner: p.runner, Builds: p.builds, Regions: p.Regions, Secrets: p.vault,
		LogDir: p.WorkloadLogs, Log: p.Log, Gateway: p.gatewayURL, PinImage: p.pinImage, Drives: driveFeeds{p}, Memory: p.memory,
	})
	p.builds.RuntimeLogs["job"], p.builds.ImageUsers = s.Logs, append(p.builds.ImageUsers, s.Images)
	p.loops, p.jobs = append(p.loops, s.Run), s
	return []api.Service{s}
}

// driveFeeds implements job.Drives.
type driveFeeds struct{ p *Platform }

func (d driveFeeds) Find(ctx context.Context, workspace, name string) (meta.DriveInfo, error) {
	if d.p.Feed == nil {
		return meta.DriveInfo{}, api.NotImplemented("drive triggers", "")
	}
	return d.p.drives.Find(ctx, workspace, name)
}

func (d driveFeeds) Feed(ctx context.Context, call meta.FeedCall) (meta.FeedReply, error) {
	return d.p.Feed(ctx, call)
}

// withJobURLs passes /WORKSPACE/jobs/NAME/executions to the API, which authenticates it.
func (p *Platform) withJobURLs(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		parts := jobURL(r)
		if parts == nil {
			next.ServeHTTP(w, r)
			return
		}
		r = r.Clone(r.Context())
		r.Header.Set("X-Blaxel-Workspace", parts[1])
		r.URL.Path, r.URL.RawPath = "/v0/"+strings.Join(parts[2:], "/"), ""
		p.api.ServeHTTP(w, r)
	})
}

// jobURL splits the path of a request for executions, and returns nil for any other.
func jobURL(r *http.Request) []string {
	parts := strings.SplitN(r.URL.Path, "/", 6)
	if len(parts) < 5 || parts[1] == "v0" || parts[2] != "jobs" || parts[4] != "executions" {
		return nil
	}
	return parts
}
