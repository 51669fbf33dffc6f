package platform

import (
	"context"
	"net"
	"net/http"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/service/preview"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// previewServices adds previews and sessions, and puts their hosts in front of the gateway.
func (p *Platform) previewServices() []api.Service {
	if p.SecretKey == "" || len(p.PreviewDomains) == 0 {
		return nil
	}
	s := p.newPreviews(p.sandboxes)
	p.sandboxes.Ended, p.loops, p.front = append(p.sandboxes.Ended, s.RemoveAll), append(p.loops, s.Run), s.Wrap(p.front)
	return []api.Service{s}
}

func (p *Platform) newPreviews(sandboxes preview.Sandboxes) *preview.Service {
	return preview.New(preview.Config{
		Records: p.Records, Sandboxes: sandboxes, Domains: p.PreviewDomains, Key: []byte(p.SecretKey), Log: p.Log, Fail: p.run.Fail,
		Regions: p.Regions, LookupTXT: net.DefaultResolver.LookupTXT,
		RegionOf: func(ctx context.Context, workspace, name string) (string, error) {
			r, err := p.sandboxes.Resources.Get(ctx, workspace, name)
			if err != nil {
				return "", err
			}
			return r.Spec.Region, nil
		},
		Gateway: func(base string) string {
			if base == "http://"+node.InsideAPI { // a preview is for people outside
				base = ""
			}
			return p.gatewayURL(base)
		},
		IsCredential: func(r *http.Request) bool {
			_, err := p.Directory.Authenticate(r, "")
			return !errs.Is(err, errs.Refused)
		},
	})
}
