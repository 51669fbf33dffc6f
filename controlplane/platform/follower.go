package platform

import (
	"context"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"agentdrive/controlplane/gateway"
	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/internal/call"
	"agentdrive/controlplane/internal/deploy"
	"agentdrive/controlplane/internal/outbound"
	"agentdrive/controlplane/internal/recordcache"
	"agentdrive/controlplane/internal/secrets"
	"agentdrive/controlplane/internal/service/integration"
	"agentdrive/controlplane/internal/service/job"
	"agentdrive/controlplane/internal/service/model"
	"agentdrive/controlplane/internal/service/preview"
	"agentdrive/controlplane/internal/service/sandbox"
	"agentdrive/controlplane/internal/service/serving"
	"agentdrive/controlplane/internal/service/telemetry"
	"agentdrive/controlplane/internal/slots"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/internal/clock"
	"agentdrive/internal/retry"
)

// syncPatience is how long a request waits for the metadata servers before it is left to
// the leader, which needs no records for most.
const syncPatience = 2 * time.Second

// Leader is a follower's way to the leader.
type Leader struct {
	Gateway http.Handler      // forwards a request
	Slots   http.RoundTripper // reaches Platform.Slots
}

// Follower is the gateway of a replica that does not lead. See gateway/DESIGN.md.
type Follower struct {
	p        *Platform // whose loops do not run
	leader   Leader
	view     *recordcache.View
	slots    *slots.Client
	served   []serving.Follower
	previews *preview.Service
	open     atomic.Int64 // requests
}

// NewFollower needs Records, Directory, SecretKey and Log of c, and the leader's
// AllowCallbacks, RootCAs, GatewayURL and PreviewDomains. S3 also needs Drives, Workspace and Regions.
// If remote is nil, it leaves workloads to the leader.
func NewFollower(c Config, leader Leader, remote node.Remote) (*Follower, error) {
	f := &Follower{leader: leader, slots: slots.NewClient(leader.Slots, remote)}
	f.view = &recordcache.View{Cache: recordcache.New(c.Records), Changed: f.changed}
	c.Records, c.Directory = f.view, c.Directory.Copy()
	p := &Platform{
		Config:    c,
		sandboxes: sandbox.New(sandbox.Config{Resources: kernel.NewCollection[sandbox.Stored, sandbox.State](c.Records, "sandbox")}),
		runner:    &workload.Runner{Records: kernel.NewCollection[workload.Spec, struct{}](c.Records, "instance")},
	}
	f.p, c.Directory.Workloads = p, identities{workloads{p}}
	sandboxes := sandbox.Follower{Service: p.sandboxes, Slots: f.slots}
	p.run = &gateway.Gateway{
		Who: c.Directory, Backends: map[string]gateway.Backend{"sandboxes": sandboxes}, Log: c.Log, PublicURL: c.GatewayURL,
		Observe: func(c *call.Call, w http.ResponseWriter, r *http.Request, serve http.HandlerFunc) {
			telemetry.Measure(c, w, r, serve, f.slots.Record)
		},
	}
	p.front = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if jobURL(r) != nil || p.isForS3(r) {
			slots.Forward(r)
		} else {
			p.run.ServeHTTP(w, r)
		}
	})
	if c.S3 != nil {
		// Without the cache, because a put checks its permissions again at its end.
		p.drives = p.newDrives(f.view.Records)
		if err := p.serveS3(); err != nil {
			return nil, err
		}
		f.slots.Counters = p.sharedCounters
	}
	if len(c.PreviewDomains) > 0 {
		f.previews = p.newPreviews(sandboxes)
		p.front = f.previews.Wrap(p.front)
	}
	return f, f.addBackends()
}

// addBackends adds agents, functions and models.
func (f *Follower) addBackends() error {
	p := f.p
	g := &governance{callers: map[string]modelCaller{"jobs": job.New(job.Config{Records: p.Records})}}
	for _, kind := range []string{"agent", "function"} {
		s, err := serving.New(serving.Config{Kind: kind, Records: p.Records, SecretKey: []byte(p.SecretKey)})
		if err != nil {
			return err
		}
		backend := serving.Follower{Service: s, Slots: f.slots}
		f.served, p.run.Backends[kind+"s"], g.callers[kind+"s"] = append(f.served, backend), backend, s
	}
	vault, err := secrets.New([]byte(p.SecretKey))
	guard := outbound.Guard{Allowed: p.AllowCallbacks, Field: "config.endpoint"}
	p.run.Backends["models"] = model.New(model.Config{
		Records: p.Records, Policies: leaderPolicies{Client: f.slots}, Transport: guard.Transport(p.RootCAs), CallerPolicies: g.callerPolicies,
		Connections: integration.New(integration.Config{Records: p.Records, Secrets: vault, Guard: guard, Known: model.Integrations()}),
	})
	return err
}

type leaderPolicies struct {
	*slots.Client
	deploy.Placer // nil: only the API places models
}

func (f *Follower) changed(ctx context.Context, key string) error {
	f.p.Directory.Changed(key)
	for _, s := range f.served {
		s.Changed(key)
	}
	if f.previews == nil {
		return nil
	}
	return f.previews.Changed(ctx, key)
}

// ServeHTTP implements http.Handler. A request sees every change that was made before it.
func (f *Follower) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	mayServe := f.slots.Reaches() || strings.Contains(r.URL.Path, "/models/") || accessKeyOf(r) != "" || identity.IsBucketToken(identity.Credential(r))
	if !mayServe || !f.view.Sync(syncPatience) {
		f.leader.Gateway.ServeHTTP(w, r)
		return
	}
	f.open.Add(1)
	defer f.open.Add(-1)
	ctx, cut := context.WithCancel(r.Context())
	defer cut()
	f.p.front.ServeHTTP(w, r.WithContext(slots.WithOrigin(ctx, slots.Origin{Cut: cut, Forward: func() {
		clear(w.Header())
		f.leader.Gateway.ServeHTTP(w, r)
	}})))
	if ctx.Err() != nil && r.Context().Err() == nil {
		panic(http.ErrAbortHandler) // the client must not take a cut response for a whole one
	}
}

// Run keeps in touch with the leader until ctx ends, which should be after the last request.
func (f *Follower) Run(ctx context.Context) {
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() {
		for retry.Sleep(ctx, clock.UntilTick(time.Now(), slots.RenewInterval)) == nil {
			if f.open.Load() > 0 { // a change may revoke an open connection
				f.view.Sync(0)
			}
		}
	})
	for running := true; running; {
		running = retry.Sleep(ctx, clock.UntilTick(time.Now(), slots.RenewInterval)) == nil
		if err := f.slots.Renew(); err != nil {
			f.p.Log.Warn("cannot report to the control plane's leader", "err", err)
		}
	}
}

// Slots returns the handler for the calls of followers. Only they may reach it.
func (p *Platform) Slots() http.Handler {
	s := &slots.Server{Holders: map[string]slots.Holder{}, Counters: p.sharedCounters}
	s.Locator, _ = p.agent.(node.Locator)
	for kind, backend := range p.run.Backends {
		if holder, ok := backend.(slots.Holder); ok && s.Locator != nil {
			s.Holders[kind] = holder
		} else if models, ok := backend.(*model.Service); ok {
			s.Reserve = models.Policies.Reserve
		}
	}
	if p.telemetry != nil {
		s.Record = p.telemetry.Record
	}
	return s.Handler()
}
