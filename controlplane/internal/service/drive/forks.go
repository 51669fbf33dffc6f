package drive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// DriveFork asks for a fork, with the field names that Blaxel has for forks of sandboxes.
type DriveFork struct {
	TargetName string            `json:"targetName" required:"true" doc:"Name of the new drive"`
	SnapshotID string            `json:"snapshotId,omitempty" doc:"Name of a snapshot; the default is the present state"`
	TTL        string            `json:"ttl,omitempty" doc:"Delete the fork after this time, such as 30m, 24h or 2w, even if it is mounted"`
	Labels     map[string]string `json:"labels,omitempty"`
}

// DriveMerge asks for a merge or an update. Ours is the drive that is changed.
type DriveMerge struct {
	Prefer string `json:"prefer,omitempty" enum:"ours,theirs" doc:"Who wins conflicts: ours is the drive that is changed, theirs the other"`
	DryRun bool   `json:"dryRun,omitempty" doc:"Answer as a merge would, but change nothing"`
	Force  bool   `json:"force,omitempty" doc:"Also replace and remove files that programs have locked or open for writing"`

	Ours       []string `json:"ours,omitempty" doc:"Files and directories in which ours wins conflicts"`
	Theirs     []string `json:"theirs,omitempty" doc:"Files and directories in which theirs wins conflicts"`
	Path       string   `json:"path,omitempty" doc:"Merge only this file or directory; not for an update"`
	Exclude    []string `json:"exclude,omitempty" doc:"Leave out what these lines of a .gitignore would match"`
	Gitignore  bool     `json:"gitignore,omitempty" doc:"Leave out what their .gitignore files match"`
	WholeFiles bool     `json:"wholeFiles,omitempty" doc:"Look into no file: any path that both sides have changed is a conflict"`
	Markers    bool     `json:"markers,omitempty" doc:"For an update: write both versions of conflicting lines into the fork"`

	StrategyOption string `json:"strategyOption,omitempty" doc:"ours or theirs, as git's -X: that side wins conflicting lines, and all other edits are merged"`

	ExcludeGitPrograms bool `json:"excludeGitPrograms,omitempty" doc:"Leave out hooks and other changes that can make git run a program"`
}

// MergeResult is the result of a merge or a rollback.
type MergeResult struct {
	Target          string          `json:"target" doc:"The drive that is changed"`
	Applied         bool            `json:"applied"`
	Added           uint64          `json:"added"`
	Modified        uint64          `json:"modified"`
	Removed         uint64          `json:"removed"`
	ConflictCount   uint64          `json:"conflictCount"`
	Conflicts       []MergeConflict `json:"conflicts,omitempty" doc:"The first 500"`
	KeptRefs        []KeptRef       `json:"keptRefs,omitempty" doc:"The first 500"`
	KeptCaches      []string        `json:"keptCaches,omitempty" doc:"Caches that both sides have changed, of which the target keeps its version; the first 500"`
	Skipped         []string        `json:"skipped,omitempty" doc:"Lock files, logs and caches whose changes were not taken; the first 500"`
	SkippedCount    uint64          `json:"skippedCount,omitempty"`
	Warning         string          `json:"warning,omitempty" doc:"Changes can make git run a program, the last merge was undone, the history was cut, or a time was not met exactly"`
	LeftOut         uint64          `json:"leftOut,omitempty" doc:"Changed files and directories that were excluded"`
	UncheckedMounts int             `json:"uncheckedMounts,omitempty" doc:"How many mounts were too old to say whether they were writing the changed files"`

	GitPrograms        []string `json:"gitPrograms,omitempty" doc:"Hooks and other merged changes that can make git run a program; the first 500"`
	LeftOutGitPrograms []string `json:"leftOutGitPrograms,omitempty" doc:"Such changes that were excluded; the first 500"`
}

// MergeFailure is the body of status 409 for a merge, an update, an undo or a redo.
type MergeFailure struct {
	api.Failure
	ConflictCount uint64          `json:"conflictCount,omitempty" doc:"With the code MERGE_CONFLICT. Files in use give no conflicts"`
	Conflicts     []MergeConflict `json:"conflicts,omitempty" doc:"The first 500"`
}

// MergeConflict is a path that both sides have changed.
type MergeConflict struct {
	Path       string `json:"path" required:"true"`
	Ours       string `json:"ours" doc:"The kind of change in the drive that is changed"`
	Theirs     string `json:"theirs" doc:"The kind of change in the other"`
	Reason     string `json:"reason,omitempty" doc:"Why several files are one conflict"`
	Resolution string `json:"resolution,omitempty" doc:"ours, theirs or markers, if it was resolved"`
}

// KeptRef is a git ref that both sides have changed.
type KeptRef struct {
	Repository string `json:"repository" doc:"The path of the git directory"`
	Ref        string `json:"ref"`
	As         string `json:"as" doc:"The new ref with the value that lost"`
}

// DriveFamily has the snapshots and relatives of a drive.
type DriveFamily struct {
	Snapshots   []DriveSnapshot  `json:"snapshots" doc:"Oldest first"`
	Ancestors   []DriveRelative  `json:"ancestors" doc:"The parent first. The list ends before one of another workspace"`
	Forks       []DriveRelative  `json:"forks" doc:"Those in this workspace, oldest first"`
	Schedule    SnapshotSchedule `json:"schedule"`
	OwnBytes    *uint64          `json:"ownBytes,omitempty" doc:"File data that no snapshot or other drive uses"`
	SharedBytes *uint64          `json:"sharedBytes,omitempty" doc:"The rest of its file data"`
}

// DriveRelative is an ancestor or a fork.
type DriveRelative struct {
	Name     string `json:"name"`
	Snapshot string `json:"snapshot,omitempty" doc:"At which the younger drive was forked"`
	ForkedAt string `json:"forkedAt"`
	Deleted  bool   `json:"deleted,omitempty"`
}

func (s *Service) forkRoutes() []api.Route {
	family := api.Route{
		Method: http.MethodGet, Path: "/drives/{driveName}/family", ID: "GetDriveFamily", Access: api.Workload,
		Doc: "Get the snapshots, schedule, ancestors and forks of a drive.", Reply: DriveFamily{}, Do: s.family,
		Query: []api.Param{{Name: "usage", Doc: "Add ownBytes and sharedBytes, which takes longer", Enum: []string{"true", "false"}}},
	}
	older := family
	older.Path, older.ID, older.Doc = "/drives/{driveName}/history", "GetDriveHistory", "The older name of GetDriveFamily. The history of changes is at /log."
	return []api.Route{
		{
			Method: http.MethodPost, Path: "/drives/{driveName}/fork", ID: "ForkDrive", Access: api.Workload,
			Doc: "Create a drive with the files, region, size and permissions of this one.", Body: DriveFork{}, Reply: Drive{}, Do: s.fork,
		},
		{
			Method: http.MethodPost, Path: "/drives/{driveName}/merge", ID: "MergeDrive", Access: api.Workload,
			Doc:  "Apply the changes of a fork to its parent. Conflicts and files in use give status 409.",
			Body: DriveMerge{}, Reply: MergeResult{}, Conflict: MergeFailure{}, Do: s.mergeHandler(false),
		},
		{
			Method: http.MethodPost, Path: "/drives/{driveName}/update", ID: "UpdateFork", Access: api.Workload,
			Doc:  "Bring the newer changes of its parent into a fork. Conflicts and files in use give status 409.",
			Body: DriveMerge{}, Reply: MergeResult{}, Conflict: MergeFailure{}, Do: s.mergeHandler(true),
		},
		family,
		older,
	}
}

func (s *Service) fork(ctx context.Context, req *api.Request) (any, error) {
	parent, err := s.open(ctx, req, toFork)
	if err != nil {
		return nil, err
	}
	r, err := ForkAs(ctx, s, req.Principal, s.info(parent), *req.Body.(*DriveFork))
	if err != nil {
		return nil, err
	}
	return s.render(req, r), nil
}

// ForkAs forks a drive of the caller's workspace, without checking its permissions. It is no
// method, because those of Service are public API.
func ForkAs(ctx context.Context, s *Service, who identity.Principal, parent meta.DriveInfo, in DriveFork) (*resource, error) {
	metadata := object.Metadata{Labels: in.Labels}
	expires, err := expiryAfter(in.TTL)
	if err := errors.Join(err, metadata.Check()); err != nil {
		return nil, err
	}
	if !expires.IsZero() {
		if err := s.checkLifetimesKnown(ctx); err != nil {
			return nil, err
		}
	}
	if err := s.checkFreeName(ctx, who.Workspace, in.TargetName); err != nil {
		return nil, err
	}
	from := parent.Name
	if in.SnapshotID != "" {
		from += "@" + in.SnapshotID
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), forkLimit) // the fork gets its record even if the caller has left
	defer cancel()
	if !expires.IsZero() {
		planned := &resource{Workspace: who.Workspace, Name: in.TargetName, Phase: deploying}
		planned.Spec.Expires, planned.Status.ForkFrom, planned.Status.Origin.Drive = expires, from, parent.ID
		metadata.Apply(&planned.Meta, who)
		return s.forkAsPlanned(ctx, planned)
	}
	d, err := s.Meta.Fork(ctx, from, s.ClusterName(who.Workspace, in.TargetName))
	if err != nil {
		return nil, err
	}
	return s.adoptWith(ctx, who.Workspace, in.TargetName, d, func(r *resource) { metadata.Apply(&r.Meta, who) })
}

// mergeHandler answers a merge of a fork into its parent, or an update, which is the reverse.
func (s *Service) mergeHandler(update bool) func(context.Context, *api.Request) (any, error) {
	forkAccess, parentAccess := toMerge(update)
	return func(ctx context.Context, req *api.Request) (any, error) {
		in := req.Body.(*DriveMerge)
		fork, err := s.open(ctx, req, forkAccess)
		if err != nil {
			return nil, err
		}
		parent, err := s.openParent(ctx, req, fork, parentAccess)
		if err != nil {
			return nil, err
		}
		ours, theirs := parent.Name, fork.Name
		if update {
			ours, theirs = theirs, ours
		}
		call := meta.MergeCall{Prefer: meta.MergeSide(in.Prefer), DryRun: in.DryRun, Force: in.Force, Options: &meta.MergeOptions{
			Update: update, Markers: in.Markers, WholeFiles: in.WholeFiles, Ours: meta.RawPaths(in.Ours), Theirs: meta.RawPaths(in.Theirs),
			Path: meta.RawPath(in.Path), Exclude: in.Exclude, Gitignore: in.Gitignore, StrategyOption: meta.MergeSide(in.StrategyOption),
			ExcludeGitPrograms: in.ExcludeGitPrograms,
		}}
		reply, err := s.mergeOnce(ctx, req, fork, func(ctx context.Context, request uint64) (meta.MergeReply, error) {
			call.Request = request
			return s.Meta.MergeWith(asCaller(ctx, req), s.info(fork).Name, call)
		})
		result := renderMerge(ours, reply)
		if err != nil || !reply.Stopped(call.Prefer) {
			return result, err
		}
		return nil, conflictProblem(result, fmt.Sprintf("nothing was merged, because %[1]s and %[2]s have changed the same paths; %[3]s"+
			`set prefer to "ours" for the version of %[1]s, or to "theirs" for that of %[2]s`, ours, theirs, suggestStrategy(reply, !in.WholeFiles && !in.Markers && in.StrategyOption == "")))
	}
}

// suggestStrategy returns the start of a conflict's hint, if gitignore or strategyOption can decide the conflicts.
func suggestStrategy(reply meta.MergeReply, mergesLines bool) string {
	if reply.OnlyIgnored {
		return "git ignores these files, so set gitignore to merge only the rest; or "
	}
	if !mergesLines || !reply.HasContentConflict() {
		return ""
	}
	return `set strategyOption to "ours" or "theirs" to decide only the conflicting lines; for whole files, `
}

func conflictProblem(r MergeResult, message string) error {
	return &api.Problem{
		Status: http.StatusConflict, Code: "MERGE_CONFLICT", Message: message,
		Fields: map[string]any{"conflictCount": r.ConflictCount, "conflicts": r.Conflicts},
	}
}

func renderMerge(target string, r meta.MergeReply) MergeResult {
	out := MergeResult{Target: target, Applied: r.Applied, Added: r.Added, Modified: r.Modified, Removed: r.Removed, ConflictCount: r.ConflictCount}
	out.UncheckedMounts, out.LeftOut, out.KeptCaches, out.Warning = len(r.Unchecked), r.LeftOut, meta.PathStrings(r.KeptCaches), r.Warning
	out.Skipped, out.SkippedCount = meta.PathStrings(r.Skipped), r.SkippedCount
	out.GitPrograms, out.LeftOutGitPrograms = meta.PathStrings(r.GitPrograms), meta.PathStrings(r.LeftOutGitPrograms)
	for _, c := range r.Conflicts {
		out.Conflicts = append(out.Conflicts, MergeConflict{string(c.Path), string(c.Ours), string(c.Theirs), c.Reason, string(c.Resolution)})
	}
	for _, k := range r.KeptRefs {
		out.KeptRefs = append(out.KeptRefs, KeptRef{string(k.Repository), k.Ref, k.As})
	}
	return out
}

func (s *Service) family(ctx context.Context, req *api.Request) (any, error) {
	r, err := s.open(ctx, req, toDescribe)
	if err != nil {
		return nil, err
	}
	usage := strings.EqualFold(req.Query.Get("usage"), "true")
	h, err := s.Meta.History(ctx, s.info(r).Name, usage)
	if err != nil {
		return nil, err
	}
	out := DriveFamily{Snapshots: renderSnapshots(h.Snapshots...), Forks: []DriveRelative{}, Schedule: renderSchedule(h.Schedule)}
	if usage {
		out.OwnBytes, out.SharedBytes = &h.OwnBytes, &h.SharedBytes
	}
	out.Ancestors, err = s.visibleAncestors(ctx, req.Workspace, h.Ancestors)
	if err == nil && len(h.Forks) > 0 {
		out.Forks, err = s.visibleForks(ctx, r)
	}
	return out, err
}

func (s *Service) visibleAncestors(ctx context.Context, workspace string, all []meta.Ancestor) ([]DriveRelative, error) {
	list := []DriveRelative{}
	for _, a := range all {
		name := strings.TrimPrefix(a.Drive, workspace+between)
		switch r, err := s.ancestorIn(ctx, workspace, a); {
		case err == nil:
			name = r.Name
		case !errs.Is(err, errs.NotExist):
			return nil, err
		case !a.Deleted || strings.Contains(name, between) || s.ClusterName(workspace, name) != a.Drive:
			return list, nil
		}
		list = append(list, DriveRelative{Name: name, Snapshot: a.Snapshot, ForkedAt: timestamp(a.Forked), Deleted: a.Deleted})
	}
	return list, nil
}

func (s *Service) visibleForks(ctx context.Context, parent *resource) ([]DriveRelative, error) {
	records, err := s.adoptDescendants(ctx, parent)
	list := []DriveRelative{}
	for _, r := range records {
		if o := r.Status.Origin; o.Drive == parent.Status.Drive && r.Workspace == parent.Workspace {
			list = append(list, DriveRelative{Name: r.Name, Snapshot: o.Snapshot, ForkedAt: timestamp(o.Forked)})
		}
	}
	slices.SortFunc(list, func(a, b DriveRelative) int {
		return cmp.Or(cmp.Compare(a.ForkedAt, b.ForkedAt), cmp.Compare(a.Name, b.Name))
	})
	return list, err
}
