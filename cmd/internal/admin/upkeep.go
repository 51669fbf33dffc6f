package admin

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"agentdrive/metaserver/health"
	"agentdrive/metaserver/meta"
	"agentdrive/volumes"
)

// Retention is what snapshots and forks mean for the space of a drive or a volume. See meta.SpaceUse.
type Retention struct {
	KeptBytes  uint64 `json:"kept_bytes"`  // no longer in its files
	FreesBytes uint64 `json:"frees_bytes"` // by deleting it, at least
}

// NewRetention returns nil for nil.
func NewRetention(use *meta.SpaceUse) *Retention {
	if use == nil {
		return nil
	}
	return &Retention{use.Kept, use.Frees}
}

// StoredVolume is the space of a volume, in a Status.
type StoredVolume struct {
	volumes.Ref
	Used  uint64 `json:"used"`
	Tiers *Tiers `json:"tiers,omitempty"`
	*Retention
}

// Operation is a change of a drive or a volume that has not ended.
type Operation struct {
	Kind   string `json:"kind"` // creation, deletion, merge or rollback
	Drive  string `json:"drive,omitempty"`
	Volume string `json:"volume,omitempty"` // WORKSPACE/NAME
}

func cutHistories(v *health.View) map[string]string {
	all := map[string]string{}
	for _, g := range v.Groups {
		if g.Reply != nil {
			maps.Copy(all, g.Reply.CutHistories)
		}
	}
	return all
}

// driveOperations are finished by the servers, which report it if they cannot.
func driveOperations(v *health.View) (list []Operation) {
	for _, g := range v.Groups {
		if g.Reply == nil {
			continue
		}
		for _, op := range g.Reply.Operations {
			if o := (Operation{Kind: op.Kind, Drive: op.Drive}); !meta.IsHiddenDrive(op.Drive) && !slices.Contains(list, o) {
				list = append(list, o)
			}
		}
	}
	return list
}

// addVolumes adds the holders, space and unfinished operations of all volumes.
func (st *Status) addVolumes(all []*volumes.Volume, reports volumes.Reports, now time.Time) {
	st.Holdings = reports.Holdings(all)
	for _, v := range all {
		r := reports[v.UID]
		st.StoredVolumes = append(st.StoredVolumes, StoredVolume{v.Ref, r.Bytes, NewTiers(r.Tiers), NewRetention(r.Space)})
		kind, overdue := reports.Unfinished(v, now)
		if kind == "" {
			continue
		}
		name := v.Workspace + "/" + v.Name
		st.Operations = append(st.Operations, Operation{Kind: kind, Volume: name})
		st.Holdings = slices.DeleteFunc(st.Holdings, func(h volumes.Holding) bool { return h.Ref == v.Ref })
		if overdue && v.Ref.Check() == nil { // no command takes the hidden volume of a template
			remedy := "delete " + v.Name
			if kind == "rollback" {
				remedy = "rollback " + v.Name + " --at " + v.Status.RollingBack
			}
			st.Problems = append(st.Problems, health.Problem{
				Cause:  fmt.Sprintf("the %s of volume %s is unfinished", kind, name),
				Remedy: fmt.Sprintf("unless it is still running, run `agentdrive volume %s --workspace %s`", remedy, v.Workspace),
			})
		}
	}
}
