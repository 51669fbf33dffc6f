package drivemcp

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"strings"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/drivediff"
	"agentdrive/metaserver/meta"
)

const maxConflicts = 50 // that an answer names

// driveOrFork returns the drive for "", and otherwise a fork of it, at the same subtree.
func (s *server) driveOrFork(ctx context.Context, name string) (Drive, error) {
	switch {
	case name == "":
		return s.Drive, nil
	case s.Meta == nil:
		return Drive{}, denied("this server has only drive %s; leave out fork", s.Drive.Name)
	case strings.Contains(name, "@"):
		return Drive{}, errs.Invalidf("fork must name a fork, not a snapshot")
	}
	d, err := s.Find(ctx, name)
	if err != nil {
		return d, err
	}
	h, err := s.Meta.History(ctx, d.Info.Name, false)
	if err != nil {
		return d, err
	}
	if len(h.Ancestors) == 0 || h.Ancestors[0].ID != s.Drive.Info.ID {
		return d, errs.Invalidf("drive %s is not a fork of %s", name, s.Drive.Name)
	}
	if _, ok := within(d.Path, s.Drive.Path); !ok {
		return d, denied("you may use only %s of fork %s", d.Path, name)
	}
	d.Path = s.Drive.Path
	return d, nil
}

// within returns a path of the drive as it is named in a subtree.
func within(subtree, name string) (string, bool) {
	rest, ok := strings.CutPrefix(name+"/", strings.TrimSuffix(subtree, "/")+"/")
	return path.Clean("/" + rest), ok
}

// needWholeDrive refuses a tool that affects more than the caller may change.
func (s *server) needWholeDrive(ctx context.Context, tool string) error {
	if d := s.Drive; d.Path != "/" || d.Mode != meta.ReadWrite {
		return denied("%s needs write access to all of drive %s, but yours is %s at %s", tool, d.Name, d.Mode, d.Path)
	}
	return s.checkName(ctx)
}

// checkName refuses a name that another drive has taken, since the calls of Meta go by name.
func (s *server) checkName(ctx context.Context) error {
	now, err := s.Find(ctx, s.Drive.Name)
	if err == nil && now.Info.ID != s.Drive.Info.ID {
		err = errs.Invalidf("drive %s was deleted and created again; restart this server", s.Drive.Name)
	}
	return err
}

type named struct {
	Name string `json:"name"`
}

func (s *server) snapshot(ctx context.Context, in named) (named, error) {
	if err := s.needWholeDrive(ctx, "snapshot"); err != nil {
		return in, err
	}
	_, err := s.Meta.CreateSnapshot(ctx, s.Drive.Info.Name, in.Name, "")
	return in, err
}

type forkArgs struct {
	Name     string `json:"name" jsonschema:"Of the new drive: lower-case letters, digits and hyphens"`
	Snapshot string `json:"snapshot,omitempty" jsonschema:"Start from this snapshot instead of the present state"`
}

func (s *server) fork(ctx context.Context, in forkArgs) (named, error) {
	if err := s.needWholeDrive(ctx, "fork"); err != nil {
		return named{}, err
	}
	return named{in.Name}, s.Fork(ctx, in.Snapshot, in.Name)
}

type mergeArgs struct {
	Fork   string `json:"fork"`
	Prefer string `json:"prefer,omitempty" jsonschema:"Who wins conflicts: ours is the drive, theirs the fork. By default they stop the merge"`
	DryRun bool   `json:"dryRun,omitempty" jsonschema:"Answer as a merge would, but change nothing"`

	Ours       []string `json:"ours,omitempty" jsonschema:"Paths in which ours wins conflicts"`
	Theirs     []string `json:"theirs,omitempty" jsonschema:"Paths in which theirs wins conflicts"`
	Path       string   `json:"path,omitempty" jsonschema:"Merge only this file or directory"`
	Exclude    []string `json:"exclude,omitempty" jsonschema:"Patterns to leave out, as in .gitignore"`
	Gitignore  bool     `json:"gitignore,omitempty" jsonschema:"Leave out what .gitignore files match"`
	WholeFiles bool     `json:"wholeFiles,omitempty" jsonschema:"Do not merge by lines"`
	Update     bool     `json:"update,omitempty" jsonschema:"Merge the drive into the fork instead; ours is then the fork"`
	Markers    bool     `json:"markers,omitempty" jsonschema:"With update: write conflict markers into the fork. Edit them away, then merge"`

	StrategyOption string `json:"strategyOption,omitempty" jsonschema:"ours or theirs, as git's -X: that side wins only the conflicting lines"`

	ExcludeGitPrograms bool `json:"excludeGitPrograms,omitempty" jsonschema:"Leave out hooks and other changes that can make git run a program"`
}

type mergeResult struct {
	Applied    bool     `json:"applied"`
	Added      uint64   `json:"added"`
	Modified   uint64   `json:"modified"`
	Removed    uint64   `json:"removed"`
	Conflicts  []string `json:"conflicts,omitempty"`
	KeptRefs   []string `json:"keptRefs,omitempty"`
	KeptCaches []string `json:"keptCaches,omitempty" jsonschema:"Both sides changed these caches, and the changed drive keeps its version"`
	Skipped    []string `json:"skipped,omitempty" jsonschema:"Lock files, logs and caches whose changes were not taken"`
	Warning    string   `json:"warning,omitempty"`
	LeftOut    uint64   `json:"leftOut,omitempty"`
	Truncated  string   `json:"truncated,omitempty"`
}

func (s *server) merge(ctx context.Context, in mergeArgs) (out mergeResult, _ error) {
	prefer := meta.MergeSide(in.Prefer)
	if in.Fork == "" || prefer != "" && prefer != meta.MergeOurs && prefer != meta.MergeTheirs {
		return out, errs.Invalidf("fork must name a fork, and prefer must be ours or theirs if it is given")
	}
	if err := s.needWholeDrive(ctx, "merge"); err != nil {
		return out, err
	}
	fork, err := s.driveOrFork(ctx, in.Fork)
	if err != nil {
		return out, err
	}
	if in.Update && (fork.Path != "/" || fork.Mode != meta.ReadWrite) {
		return out, denied("update needs write access to all of fork %s, but yours is %s at %s", fork.Name, fork.Mode, fork.Path)
	}
	r, err := s.Meta.MergeWith(ctx, fork.Info.Name, meta.MergeCall{Prefer: prefer, DryRun: in.DryRun, Options: &meta.MergeOptions{
		Update: in.Update, Markers: in.Markers, WholeFiles: in.WholeFiles, Ours: meta.RawPaths(in.Ours), Theirs: meta.RawPaths(in.Theirs),
		Path: meta.RawPath(in.Path), Exclude: in.Exclude, Gitignore: in.Gitignore, StrategyOption: meta.MergeSide(in.StrategyOption),
		ExcludeGitPrograms: in.ExcludeGitPrograms,
	}})
	out = newMergeResult(r)
	if err == nil && r.Stopped(prefer) {
		err = errs.Invalidf("nothing was merged, because both sides have changed %d paths, among them %q; "+
			"%sset prefer to ours or theirs; or set update and markers to resolve text in the fork",
			r.ConflictCount, out.Conflicts, suggestStrategy(r, !in.WholeFiles && !in.Markers && in.StrategyOption == ""))
	}
	return out, err
}

// suggestStrategy returns the start of a conflict's hint, if gitignore or strategyOption can decide the conflicts.
func suggestStrategy(r meta.MergeReply, mergesLines bool) string {
	if r.OnlyIgnored {
		return "git ignores these files, so set gitignore to merge only the rest; or "
	}
	if !mergesLines || !r.HasContentConflict() {
		return ""
	}
	return "set strategyOption to ours or theirs to decide only the conflicting lines; for whole files, "
}

func newMergeResult(r meta.MergeReply) mergeResult {
	out := mergeResult{Applied: r.Applied, Added: r.Added, Modified: r.Modified, Removed: r.Removed, LeftOut: r.LeftOut, Warning: r.Warning}
	var room budget
	for _, c := range r.Conflicts {
		if len(out.Conflicts) < maxConflicts && room.take(len(c.Path)) {
			out.Conflicts = append(out.Conflicts, string(c.Path))
		}
	}
	for _, k := range r.KeptRefs {
		if text := fmt.Sprintf("%s in %s as %s", k.Ref, k.Repository, k.As); room.take(len(text)) {
			out.KeptRefs = append(out.KeptRefs, text)
		}
	}
	for _, path := range r.KeptCaches {
		if room.take(len(path)) {
			out.KeptCaches = append(out.KeptCaches, string(path))
		}
	}
	for _, path := range r.Skipped {
		if room.take(len(path)) {
			out.Skipped = append(out.Skipped, string(path))
		}
	}
	if r.SkippedCount > uint64(len(out.Skipped)) {
		out.Truncated = fmt.Sprintf("%d paths were skipped", r.SkippedCount)
	}
	if r.ConflictCount > uint64(len(out.Conflicts)) {
		out.Truncated = fmt.Sprintf("there are %d conflicts; diff lists the changes", r.ConflictCount)
	}
	return out
}

type diffArgs struct {
	Fork     string `json:"fork,omitempty" jsonschema:"The new side, instead of the drive. Alone, it is compared with its start or last merge"`
	Snapshot string `json:"snapshot,omitempty" jsonschema:"The old side: a snapshot of the drive"`
	By       string `json:"by,omitempty" jsonschema:"Instead of two sides: the changes of this author or via from log"`
	Since    string `json:"since,omitempty" jsonschema:"With by: an id from log, an RFC 3339 time, or an age such as 1h"`
	Until    string `json:"until,omitempty" jsonschema:"With by: the last id or time"`
	Path     string `json:"path,omitempty" jsonschema:"Compare only this file or directory"`
	Patch    bool   `json:"patch,omitempty" jsonschema:"Add the changed lines of text files"`

	Exclude   []string `json:"exclude,omitempty" jsonschema:"Patterns to leave out, as in .gitignore"`
	Gitignore bool     `json:"gitignore,omitempty" jsonschema:"Leave out what .gitignore files match"`
}

type change struct {
	Kind    string `json:"kind" jsonschema:"added, removed, modified or renamed"`
	Path    string `json:"path"`
	OldPath string `json:"oldPath,omitempty"`
	Type    string `json:"type"`
	Patch   string `json:"patch,omitempty"`
	Omitted string `json:"omitted,omitempty" jsonschema:"Why there is no patch: binary or large"`
}

type changes struct {
	Changes   []change `json:"changes"`
	Warning   string   `json:"warning,omitempty"`
	Truncated string   `json:"truncated,omitempty"`
}

func (s *server) diff(ctx context.Context, in diffArgs) (out changes, _ error) {
	if in.By == "" && (in.Since != "" || in.Until != "" || in.Fork == "" && in.Snapshot == "") {
		return out, errs.Invalidf("give a fork, a snapshot or both, or an author as by; since and until need by")
	}
	d, sel, err := s.open(ctx, in.By, selection{in.Since, in.Until, in.Path, inFork{in.Fork}})
	if err != nil {
		return out, err
	}
	// A rename across the boundary of sel.Path shows as an addition or a removal.
	diff := drivediff.Diff{Meta: s.Meta, To: d.Info.Name, Decode: decodeFile, Call: sel.DiffCall()}
	diff.Call.Exclude, diff.Call.Gitignore = meta.PatternsOf(in.Exclude), in.Gitignore
	if in.Snapshot != "" {
		diff.From = s.Drive.Info.Name + "@" + in.Snapshot
	}
	programs, err := diff.GitPrograms(ctx, nil, nil)
	if err != nil {
		return out, err
	}
	for i := range programs {
		programs[i], _ = within(d.Path, programs[i])
	}
	out.Changes, out.Warning = []change{}, drivediff.WarnOfGitPrograms(programs)
	var room budget
	room.take(len(out.Warning))
	for c, err := range diff.Changes(ctx) {
		if err != nil {
			return out, err
		}
		item := change{Kind: string(c.Kind), Type: pathfs.TypeName(cmp.Or(c.New.Mode, c.Old.Mode))}
		var inside bool
		if item.Path, item.OldPath, inside = d.relative(string(c.Path), string(c.OldPath)); !inside {
			continue // others have moved it between an author's changes
		}
		if in.Patch && (c.Written || c.Old.Mode == 0 || c.New.Mode == 0) {
			if item.Patch, item.Omitted, err = diff.Hunks(ctx, c); err != nil {
				return out, explainRead(err)
			} else if len(item.Patch) > maxAnswer/2 {
				item.Patch, item.Omitted = "", "large"
			}
		}
		if !room.take(len(item.Path) + len(item.OldPath) + len(item.Patch)) {
			out.Truncated = "there are more changes; narrow path, or leave out patch"
			break
		}
		out.Changes = append(out.Changes, item)
	}
	return out, nil
}
