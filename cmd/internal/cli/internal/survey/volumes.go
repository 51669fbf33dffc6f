//go:build linux

package survey

import (
	"context"
	"fmt"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cli/internal/catalog"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/metaserver/health"
	"agentdrive/volumes"
)

// addVolumes adds the attached volumes to a status, and a problem for each that is not
// confirmed to work.
func addVolumes(ctx context.Context, st *admin.Status, d cluster.Dir) error {
	held, err := catalog.Inspect(ctx, d, st.Holdings, st.Mounts)
	if err != nil {
		return err
	}
	var problems []health.Problem
	if st.HoldingsErr != nil && (st.Healthy || OnlyTooOld(st)) {
		cause := "the volumes could not be checked: " + st.HoldingsErr.Error()
		problems = append(problems, health.Problem{Cause: cause, Remedy: "run `agentdrive volume list`"})
	}
	st.Volumes = []admin.AttachedVolume{}
	for _, h := range held {
		st.Volumes = append(st.Volumes, admin.AttachedVolume{
			Ref: h.Ref, AttachedTo: h.Holder.Name, Host: h.Holder.Host, Condition: h.Condition,
		})
		if h.State == volumes.Failed || h.State == volumes.Unknown {
			problems = append(problems, volumeProblem(h))
			if m := catalog.MountOf(st.Mounts, h); m != nil {
				m.State = string(h.State)
			}
		}
	}
	for _, p := range problems {
		st.Healthy, st.Degraded, st.Problems = false, append(st.Degraded, p.Cause), append(st.Problems, p)
	}
	return nil
}

func volumeProblem(h volumes.Holding) health.Problem {
	name := h.Name
	if h.Workspace != "default" {
		name += " --workspace " + h.Workspace
	}
	volume := fmt.Sprintf("volume %s/%s, attached to %s,", h.Workspace, h.Name, &h.Holder)
	if h.State == volumes.Failed {
		return health.Problem{Cause: volume + " has failed: " + h.Why,
			Remedy: "fix the cause (see volumes.log on that host), " +
				"then run `agentdrive volume detach " + name + " --force` there and attach it again"}
	}
	return health.Problem{Cause: volume + " is not confirmed to work: " + h.Why, TooOld: h.Holder.Health == "" && h.Session != 0,
		Remedy: "check that host, and run `agentdrive reload` there after an upgrade; " +
			"if it is gone, run `agentdrive volume attach " + name + " DIR --steal` on another"}
}
