package cli

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

type mergeOptions struct{ ours, theirs, dryRun, force bool }

func driveMergeCommand(in *Input) *Command {
	o := new(mergeOptions)
	return &Command{
		Name: "drive merge", Run: withMetadata(o.runMerge), Summary: "apply the changes of a fork to its parent",
		Help: `Applies what the fork has changed since it was made or last merged, completely or not at all. The
fork itself does not change. Mounts of the parent wait during the merge, and then show the result.

Files are merged whole. A path that both sides have changed is a conflict. Without --ours or --theirs, the
command then lists the conflicts, changes nothing and exits with 1. Nor does it replace or remove
files that programs have locked or open for writing.`,
		Args: []Arg{{Name: "FORK", Help: "name of the fork"}},
		Flags: in.adminFlags(
			Flag{Name: "ours", To: boolVar(&o.ours), NoEnv: true, Help: "in a conflict, keep the parent's version"},
			Flag{Name: "theirs", To: boolVar(&o.theirs), NoEnv: true, Help: "in a conflict, take the fork's version"},
			Flag{Name: "dry-run", To: boolVar(&o.dryRun), NoEnv: true, Help: "report the result without changing anything"},
			forceInUseFlag(&o.force), in.longTimeoutFlag(),
		),
		Examples: []Example{{"agentdrive drive merge try-1 --dry-run", ""}, {"agentdrive drive merge try-1 --theirs", ""}},
	}
}

// mergeResult is the JSON output of a merge or rollback.
type mergeResult struct {
	Drive         string          `json:"drive"`
	Applied       bool            `json:"applied"`
	Added         uint64          `json:"added"`
	Modified      uint64          `json:"modified"`
	Removed       uint64          `json:"removed"`
	ConflictCount uint64          `json:"conflict_count"`
	Conflicts     []mergeConflict `json:"conflicts"`
	KeptRefs      []keptRef       `json:"kept_refs,omitempty"`
}

type keptRef struct {
	Repository string `json:"repository"`
	Ref        string `json:"ref"`
	As         string `json:"as"`
}

type mergeConflict struct {
	Path   string        `json:"path"`
	Ours   meta.DiffKind `json:"ours"`
	Theirs meta.DiffKind `json:"theirs"`
	Reason string        `json:"reason,omitempty"`
}

func newMergeResult(reply meta.MergeReply) mergeResult {
	r := mergeResult{reply.Target, reply.Applied, reply.Added, reply.Modified, reply.Removed, reply.ConflictCount, []mergeConflict{}, nil}
	for _, c := range reply.Conflicts {
		r.Conflicts = append(r.Conflicts, mergeConflict{string(c.Path), c.Ours, c.Theirs, c.Reason})
	}
	for _, k := range reply.KeptRefs {
		r.KeptRefs = append(r.KeptRefs, keptRef{string(k.Repository), k.Ref, k.As})
	}
	return r
}

func (r *mergeResult) keptLines() (lines []string) {
	for _, k := range r.KeptRefs {
		lines = append(lines, fmt.Sprintf("both sides changed %s in %s; the other version is kept as %s", quotePath(k.Ref), quotePath(k.Repository), quotePath(k.As)))
	}
	return lines
}

func (r *mergeResult) counts() string {
	return fmt.Sprintf("%d added, %d modified, %d removed", r.Added, r.Modified, r.Removed)
}

func (o *mergeOptions) runMerge(ctx context.Context, a *App, mc *metaclient.Client, args []string) error {
	var prefer meta.MergeSide
	label := "conflict"
	switch {
	case o.ours && o.theirs:
		return usage("give either --ours or --theirs, not both")
	case o.ours:
		prefer, label = meta.MergeOurs, "conflict, the parent wins"
	case o.theirs:
		prefer, label = meta.MergeTheirs, "conflict, the fork wins"
	}
	reply, err := mc.MergeWith(ctx, args[0], meta.MergeCall{Prefer: prefer, DryRun: o.dryRun, Force: o.force})
	if err != nil {
		outcome := "the merge is applied completely or not at all"
		if o.dryRun {
			outcome = "nothing has changed"
		}
		return explainTimeout(ctx, mc, args[0], err, outcome)
	}
	a.warnUnchecked(reply.Unchecked...)
	r := newMergeResult(reply)
	var lines []string
	for _, c := range r.Conflicts {
		lines = append(lines, fmt.Sprintf("%s: %s (%s in %s, %s in %s)", label, quotePath(c.Path), c.Ours, r.Drive, c.Theirs, args[0]))
		if c.Reason != "" {
			lines[len(lines)-1] += ": " + c.Reason
		}
	}
	if more := r.ConflictCount - uint64(len(lines)); more > 0 {
		lines = append(lines, fmt.Sprintf("and %d more", more))
	}
	switch {
	case r.ConflictCount > 0 && prefer == "":
		err = errs.E("", errs.Other, fmt.Sprintf("the merge has conflicts; drive %s is unchanged", r.Drive), nil).
			WithHint(fmt.Sprintf("add --ours to keep the versions of %s, or --theirs to take those of %s", r.Drive, args[0]))
	case o.dryRun:
		lines = append(lines, fmt.Sprintf("would merge %s into %s: %s", args[0], r.Drive, r.counts()))
	default:
		lines = append(lines, fmt.Sprintf("merged %s into %s: %s", args[0], r.Drive, r.counts()))
	}
	if err == nil {
		lines = append(lines, r.keptLines()...)
	}
	return cmp.Or(a.result(r, "%s", strings.Join(lines, "\n")), err)
}
