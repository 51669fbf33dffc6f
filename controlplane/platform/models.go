package platform

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"strings"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/gateway"
	"agentdrive/controlplane/internal/deploy"
	"agentdrive/controlplane/internal/outbound"
	"agentdrive/controlplane/internal/recordcache"
	"agentdrive/controlplane/internal/service/hub"
	"agentdrive/controlplane/internal/service/integration"
	"agentdrive/controlplane/internal/service/model"
	"agentdrive/controlplane/internal/service/policy"
	"agentdrive/controlplane/internal/service/telemetry"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/node"
	"agentdrive/internal/obs"
)

// governed is a service whose resources can have policies and connections.
type governed interface {
	Attachments(ctx context.Context, workspace string) ([]deploy.Attachment, error)
}

// modelCaller is a service whose workloads call models with their own identity.
type modelCaller interface {
	PoliciesOf(ctx context.Context, workspace, name string) ([]string, error)
}

// governance is what the model gateway, policies and connections know of other services.
type governance struct {
	kinds   []governed
	callers map[string]modelCaller // by the kind in paths, such as agents
}

func (g *governance) attachments(ctx context.Context, workspace string) (all []deploy.Attachment, err error) {
	for _, kind := range g.kinds {
		list, err := kind.Attachments(ctx, workspace)
		if err != nil {
			return nil, err
		}
		all = append(all, list...)
	}
	return all, nil
}

func (g *governance) connectionUsers(ctx context.Context, workspace, connection string) (places []string, err error) {
	all, err := g.attachments(ctx, workspace)
	for _, a := range all {
		if slices.Contains(a.Connections, connection) {
			places = append(places, a.Place())
		}
	}
	return places, err
}

func (g *governance) callerPolicies(ctx context.Context, workspace, place string) ([]string, error) {
	kind, name, _ := strings.Cut(place, "/")
	if caller := g.callers[kind]; caller != nil {
		return caller.PoliciesOf(ctx, workspace, name)
	}
	return nil, nil
}

// modelServices adds connections, policies, models and telemetry. Agents,
// functions and jobs must be set up first.
func (p *Platform) modelServices(reachable map[string]gateway.Backend) (services []api.Service, err error) {
	if len(p.served) == 0 {
		return nil, nil
	}
	guard := outbound.Guard{Allowed: p.AllowCallbacks, Field: "config.endpoint"}
	transport := guard.Transport(p.RootCAs)
	g := &governance{kinds: []governed{p.jobs}, callers: map[string]modelCaller{"jobs": p.jobs}}
	records := recordcache.New(p.Records) // only the leader writes these services' records
	policies := policy.New(policy.Config{Records: records, Regions: p.Regions, Attachments: g.attachments})
	connections := integration.New(integration.Config{
		Records: records, Secrets: p.vault, Guard: guard, Users: g.connectionUsers,
		Known: slices.Concat(model.Integrations(), hub.Integrations(), []outbound.Integration{telemetry.Collector}),
	})
	models := model.New(model.Config{
		Records: records, Connections: connections, Policies: policies, Transport: transport,
		Region: p.Regions.Default(), CallerPolicies: g.callerPolicies, Gateway: p.gatewayURL,
	})
	g.kinds, reachable["models"], p.jobs.Policies = append(g.kinds, models), models, policies
	for _, s := range p.served {
		s.Policies, s.Connections, s.Catalog = policies, connections, hub.Service{}
		g.kinds, g.callers[s.Kind+"s"] = append(g.kinds, s), s
	}
	p.loops = append(p.loops, policies.Run)
	services = []api.Service{connections, policies, models, hub.Service{}}
	if p.TelemetryDir == "" {
		return services, nil
	}
	p.telemetry, err = telemetry.New(telemetry.Config{
		Dir: p.TelemetryDir, Limit: p.TelemetryLimit, Who: p.Directory, Transport: transport, Log: p.Log, Metrics: cmp.Or(p.Metrics, obs.NewRegistry()),
		Collectors: func(ctx context.Context) ([]outbound.Connection, error) {
			return connections.All(ctx, telemetry.Collector.Name)
		},
	})
	p.run.Observe = p.telemetry.Observe
	return append(services, p.telemetry), err
}

// withOTLP adds the OTLP endpoint to the API's handler.
func (p *Platform) withOTLP(next http.Handler) http.Handler {
	if p.telemetry == nil {
		return next
	}
	return p.telemetry.Wrap(next)
}

// runTelemetry starts the telemetry of this process. Call stop after the last request.
func (p *Platform) runTelemetry() (stop func()) {
	if p.telemetry == nil {
		return func() {}
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		p.telemetry.Run(ctx)
	}()
	return func() { cancel(); <-done }
}

// telemetryEnvironment points OpenTelemetry SDKs at the control plane. Sandboxes
// do not get it: their programs are not the user's own.
func (p *Platform) telemetryEnvironment(r workload.Identity, token string) []node.Env {
	if p.telemetry == nil || r.Kind == "sandbox" {
		return nil
	}
	return []node.Env{
		{Name: "BL_ENABLE_OPENTELEMETRY", Value: "true"}, {Name: "OTEL_SERVICE_NAME", Value: r.Name},
		{Name: "OTEL_EXPORTER_OTLP_ENDPOINT", Value: "http://" + node.InsideAPI + telemetry.Path},
		{Name: "OTEL_EXPORTER_OTLP_PROTOCOL", Value: "http/protobuf"},
		{Name: "OTEL_EXPORTER_OTLP_HEADERS", Value: "Authorization=Bearer%20" + token},
	}
}
