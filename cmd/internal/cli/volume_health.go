//go:build linux

package cli

import (
	"context"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/roles"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/health"
	"agentdrive/metaserver/meta"
	"agentdrive/volumes"
)

// inspectLimit is how long a volume's daemon may take to answer.
const inspectLimit = 3 * time.Second

// inspectVolumes improves the conditions of the volumes that are attached through d,
// and adds those that failed there and have another holder by now.
// It also updates the PIDs in mounts, since a session names the daemon that opened it, not its successor.
func inspectVolumes(ctx context.Context, d cluster.Dir, held []volumes.Holding, mounts []admin.Mount) ([]volumes.Holding, error) {
	h, err := roles.VolumeHost(d, nil, nil, d.KeyFile())
	if err != nil {
		return nil, err
	}
	local, err := h.List()
	if err != nil {
		return held, nil // they are another user's; the servers know their conditions
	}
	ctx, cancel := context.WithTimeout(ctx, inspectLimit)
	defer cancel()
	found := make([]volumes.Condition, len(local))
	var wg sync.WaitGroup
	for i, a := range local {
		wg.Go(func() { found[i] = h.Inspect(ctx, a) })
	}
	wg.Wait()
	for i, a := range local {
		j := slices.IndexFunc(held, func(o volumes.Holding) bool { return o.Ref == a.Ref && o.Holder.Token == a.Token })
		switch {
		case j >= 0:
			held[j].Condition = held[j].Combine(found[i])
			if m := mountOf(mounts, held[j]); m != nil && a.Pid != 0 {
				m.Pid = a.Pid
			}
		case a.Pid != 0 && found[i].State == volumes.Failed:
			fenced := volumes.Holder{Name: a.Holder(), Host: thisHost()}
			held = append(held, volumes.Holding{Ref: a.Ref, Holder: fenced, Condition: found[i]})
		}
	}
	return held, nil
}

func thisHost() string {
	name, _ := os.Hostname() // only for display
	return name
}

// volumeConditions returns the condition of each volume.
func volumeConditions(ctx context.Context, in *Input, reports volumes.Reports, all []*volumes.Volume) ([]volumes.Condition, error) {
	conditions := slices.Repeat([]volumes.Condition{{State: volumes.Detached}}, len(all))
	for i, v := range all {
		if holder := v.Status.Reserved.Holder; holder != "" {
			conditions[i].Why = "reserved for " + holder
		}
		if failure := reports[v.UID].Log.Failure; failure != "" {
			conditions[i] = volumes.Condition{State: volumes.Failed, Why: failure}
		}
	}
	if !slices.ContainsFunc(all, func(v *volumes.Volume) bool { return v.Status.Holder != nil }) {
		return conditions, nil
	}
	d, err := dataDir(in)
	if err != nil {
		return nil, err
	}
	held, err := inspectVolumes(ctx, d, reports.Holdings(all), nil)
	for i, v := range all {
		holds := func(h volumes.Holding) bool { return v.Status.Holder != nil && h.Holder.Token == v.Status.Holder.Token }
		if j := slices.IndexFunc(held, holds); j >= 0 && conditions[i].State != volumes.Failed {
			conditions[i] = held[j].Condition
		}
	}
	return conditions, err
}

// writeLogFailure explains a failed attach, whose context may have ended, or returns nil.
func writeLogFailure(ctx context.Context, c *volumes.Catalog, v *volumes.Volume) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), inspectLimit)
	defer cancel()
	if reports, err := c.Reports(ctx, v); err == nil && reports[v.UID].Log.Failure != "" {
		return errs.E("", errs.IO, reports[v.UID].Log.Failure, nil).WithHint(meta.WriteLogRemedy)
	}
	return nil
}

func (o *volumeOptions) runVolumeDiscardLog(ctx context.Context, a *App, in *Input) error {
	return a.withCatalog(ctx, in, func(ctx context.Context, c *volumes.Catalog) error {
		ref := volumeRef(in)
		if err := c.DiscardWriteLog(ctx, ref, o.force); err != nil {
			return err
		}
		return a.result(map[string]string{"discarded": ref.Name},
			"what could not be read of the write log of %s is discarded; check its filesystem before you use it", ref.Name)
	})
}

// addVolumes adds the attached volumes to a status, and a problem for each that is not
// confirmed to work.
func addVolumes(ctx context.Context, st *admin.Status, d cluster.Dir) error {
	held, err := inspectVolumes(ctx, d, st.Holdings, st.Mounts)
	if err != nil {
		return err
	}
	var problems []health.Problem
	if st.HoldingsErr != nil && (st.Healthy || onlyTooOld(st)) {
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
			if m := mountOf(st.Mounts, h); m != nil {
				m.State = string(h.State)
			}
		}
	}
	for _, p := range problems {
		st.Healthy, st.Degraded, st.Problems = false, append(st.Degraded, p.Cause), append(st.Problems, p)
	}
	return nil
}

// mountOf returns the volume's session, which is listed as a mount, or nil.
func mountOf(mounts []admin.Mount, h volumes.Holding) *admin.Mount {
	for i, m := range mounts {
		if h.Session != 0 && m.Session == uint64(h.Session) && m.Dir == "volume:"+h.Name {
			return &mounts[i]
		}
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
