package platform

import (
	"context"
	"encoding/base64"
	"net/http"
	"slices"
	"time"

	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// forever is the TTL of a sandbox's credential, which ends with the sandbox.
const forever = 100 * 365 * 24 * time.Hour

// environment tells programs in a sandbox who they are and where the platform is,
// by the variables that the public clients read.
func (p *Platform) environment(r workload.Identity) ([]node.Env, error) {
	token, err := p.Directory.WorkloadToken(identity.WorkloadIdentity{
		ID: r.ID, Workspace: r.Workspace, Place: r.Place(), Name: r.Name, Labels: r.Labels,
	}, "http://"+node.InsideAPI+"/v0", forever)
	if err != nil {
		return nil, err
	}
	optional := p.telemetryEnvironment(r, token)
	if p.CommandWait > 0 {
		optional = append(optional, node.Env{Name: node.CommandWaitVariable, Value: p.CommandWait.String()})
	}
	return append([]node.Env{
		{Name: "BL_WORKSPACE", Value: r.Workspace}, {Name: "BL_WORKSPACE_ID", Value: r.Workspace},
		{Name: "BL_TYPE", Value: r.Kind}, {Name: "BL_NAME", Value: r.Name},
		{Name: "BL_REGION", Value: r.Region}, {Name: "BL_DRIVE_REGION", Value: r.Region},
		{Name: "BL_API_URL", Value: "http://" + node.InsideAPI + "/v0"},
		{Name: "BL_RUN_URL", Value: "http://" + node.InsideGateway},
		{Name: "BL_CLIENT_CREDENTIALS", Value: base64.StdEncoding.EncodeToString([]byte(r.ID + ":" + token))},
		// As in the environment of clients outside: see package plane.
		{Name: "BL_DISABLE_H2", Value: "1"},
	}, optional...), nil
}

// identities tells the directory which workloads there are.
type identities struct{ running workloads }

// Find accepts the credentials of a sandbox in a virtual machine only from inside it, because its memory
// can be copied. In such a copy they stand for the copy, so that its processes keep working.
func (i identities) Find(ctx context.Context, w identity.WorkloadIdentity) (identity.WorkloadIdentity, error) {
	caller, _ := ctx.Value(http.LocalAddrContextKey).(node.Caller)
	if slices.Contains(caller.Ancestors, w.ID) {
		w.ID, w.Name, w.Place = caller.ID, caller.Name, workload.Identity{Kind: "sandbox", Name: caller.Name}.Place()
	}
	box, err := i.running.p.sandboxes.Find(ctx, node.Spec{ID: w.ID, Workspace: w.Workspace, Name: w.Name})
	if errs.Is(err, errs.NotExist) {
		instance, err := i.running.p.runner.Find(ctx, w.ID)
		w.Labels = instance.Labels
		return w, err
	}
	if err == nil && box.Isolation == node.IsolationVM && caller.ID != w.ID {
		err = errs.E("", errs.NotExist, "the credentials of a virtual machine are valid only inside it", nil)
	}
	w.Labels = box.Labels
	return w, err
}
