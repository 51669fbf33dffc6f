package platform

import (
	"context"
	"net/http"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// Off is the node.Agent of a host that cannot run sandboxes.
type Off struct {
	Why  string // for people
	Hint string
}

func (o Off) err() error {
	return errs.E("", errs.Unsupported, "sandboxes are unavailable on this host: "+o.Why, nil).WithHint(o.Hint)
}

// Start implements node.Agent.
func (o Off) Start(context.Context, node.Spec) (node.State, error) { return node.State{}, o.err() }

// Delete implements node.Agent: nothing runs.
func (o Off) Delete(context.Context, string) error { return nil }

// Suspend implements node.Agent: nothing runs.
func (o Off) Suspend(context.Context, string) error { return nil }

// List implements node.Agent.
func (o Off) List(context.Context) ([]node.State, error) { return nil, nil }

// Health implements node.Agent.
func (o Off) Health(context.Context, string) (node.Health, error) { return node.Health{}, o.err() }

// Images implements node.Agent.
func (o Off) Images(context.Context) ([]node.Image, error) { return nil, o.err() }

// ServeSandbox implements node.Agent.
func (o Off) ServeSandbox(_ string, w http.ResponseWriter, _ *http.Request) {
	http.Error(w, `{"error":"this host runs no sandboxes"}`, http.StatusServiceUnavailable)
}
