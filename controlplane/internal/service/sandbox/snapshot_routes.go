package sandbox

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// SandboxSnapshotRequest asks for a snapshot.
type SandboxSnapshotRequest struct {
	Name          string          `json:"name,omitempty" doc:"Unique for the sandbox; the default is the snapshot's ID"`
	Source        *SnapshotSource `json:"source,omitempty" doc:"Required unless the path names the sandbox"`
	IncludeDrives bool            `json:"includeDrives,omitempty" doc:"Also snapshot the mounted drives; a fork then forks them, and a restore rolls them back"`
}

// SnapshotSource is the sandbox of a snapshot.
type SnapshotSource struct {
	Name    string `json:"name" required:"true"`
	Kind    string `json:"kind,omitempty" enum:"sandbox"`
	Deleted bool   `json:"deleted" readOnly:"true"`
}

// SavedContents says what was saved besides the sandbox's own files and ephemeral volumes.
type SavedContents struct {
	IncludesMemory bool     `json:"includesMemory" doc:"false: files only, without memory and processes"`
	Volumes        []string `json:"volumes,omitempty"`
	Drives         []string `json:"drives,omitempty"`
}

// SandboxSnapshot is the public form of a snapshot.
type SandboxSnapshot struct {
	ID          string              `json:"id"`
	Name        string              `json:"name"`
	Workspace   string              `json:"workspace"`
	CreatedAt   string              `json:"createdAt"`
	CreatedBy   string              `json:"createdBy,omitempty"`
	Status      string              `json:"status" enum:"pending,ready"`
	SandboxName string              `json:"sandboxName"`
	Source      SnapshotSource      `json:"source"`
	Spec        SandboxSnapshotSpec `json:"spec"`
	Size        int64               `json:"size" doc:"Compressed bytes, without volumes and drives"`
	SavedContents
}

// SandboxSnapshotSpec describes the sandbox at the time of a snapshot.
type SandboxSnapshotSpec struct {
	Generation string `json:"generation"`
	Image      string `json:"image"`
	Memory     int    `json:"memory"`
	Region     string `json:"region"`
	Ports      []Port `json:"ports,omitempty"`
	Volumes    []any  `json:"volumes,omitempty"`
}

// Routes implements api.Service.
func (s *Snapshots) Routes() []api.Route {
	const sandbox, one = "/sandboxes/{sandboxName}", "/snapshots/{snapshotName}"
	return []api.Route{
		{
			Method: http.MethodPost, Path: "/snapshots", ID: "CreateSnapshot",
			Doc: "Take a snapshot of the sandbox in source.", Body: SandboxSnapshotRequest{}, Reply: SandboxSnapshot{}, Do: s.create,
		},
		{
			Method: http.MethodGet, Path: "/snapshots", ID: "ListSnapshots",
			Doc: "List the snapshots of all sandboxes, also of deleted ones.", Reply: SandboxSnapshot{}, Paged: api.Pages, Do: s.list,
		},
		{Method: http.MethodGet, Path: one, ID: "GetSnapshot", Doc: "Get a snapshot by its ID, or by a unique name.", Reply: SandboxSnapshot{}, Do: s.read},
		{Method: http.MethodDelete, Path: one, ID: "DeleteSnapshot", Doc: "Delete a snapshot. Its forks stay.", Reply: api.NoContent{}, Do: s.delete},
		{
			Method: http.MethodPost, Path: one + "/fork", ID: "ForkSnapshot",
			Doc: "Create a sandbox from a snapshot.", Body: SandboxFork{}, Reply: SandboxForked{}, Do: s.forkSnapshot,
		},
		{
			Method: http.MethodPost, Path: sandbox + "/snapshots", ID: "CreateSandboxSnapshot",
			Doc: "Take a snapshot of a sandbox and its volumes.", Body: SandboxSnapshotRequest{}, Reply: SandboxSnapshot{}, Do: s.create,
		},
		{
			Method: http.MethodGet, Path: sandbox + "/snapshots", ID: "ListSandboxSnapshots",
			Doc: "List the snapshots of a sandbox, oldest first.", Reply: SandboxSnapshot{}, Paged: api.BareArray, Do: s.listOfSandbox,
		},
		{
			Method: http.MethodDelete, Path: sandbox + "/snapshots/{snapshotId}", ID: "DeleteSandboxSnapshot",
			Doc: "Delete a snapshot of a sandbox. Its forks stay.", Reply: api.NoContent{}, Do: s.deleteOfSandbox,
		},
		{
			Method: http.MethodPost, Path: sandbox + "/snapshots/{snapshotId}/restore", ID: "RestoreSandboxSnapshot",
			Doc: "Return a sandbox, its volumes and any included drives to a snapshot.", Reply: SandboxRestored{}, Do: s.restore,
			Query: []api.Param{{Name: "force", Doc: "Also replace files that others have locked or open for writing", Enum: []string{"true", "false"}}},
		},
		{
			Method: http.MethodPost, Path: sandbox + "/fork", ID: "ForkSandbox",
			Doc: "Create a sandbox with the state of this one, and forks of its volumes.", Body: SandboxFork{}, Reply: SandboxForked{}, Do: s.forkSandbox,
		},
		{
			Method: http.MethodPost, Path: sandbox + "/archive", ID: "ArchiveSandbox",
			Doc: "Save a sandbox in the cluster and stop it.", Reply: Sandbox{}, Do: s.archive,
		},
		{Method: http.MethodPost, Path: sandbox + "/unarchive", ID: "UnarchiveSandbox", Doc: "Start an archived sandbox.", Reply: Sandbox{}, Do: s.unarchive},
	}
}

func (s *snapshotSpec) contents() SavedContents {
	c := SavedContents{IncludesMemory: s.Saved.Memory, Drives: s.drives()}
	for _, m := range s.Sandbox.Volumes {
		if m.EphemeralMiB == 0 {
			c.Volumes = append(c.Volumes, m.Name)
		}
	}
	return c
}

func renderSnapshot(snap *snapshot, sourceDeleted bool) SandboxSnapshot {
	spec, then := &snap.Spec, &snap.Spec.Sandbox
	out := SandboxSnapshot{
		ID: spec.ID, Name: snap.Meta.DisplayName, Workspace: snap.Workspace, CreatedAt: object.Time(snap.Meta.CreatedAt), CreatedBy: snap.Meta.CreatedBy,
		Status: "pending", SandboxName: spec.Source, Source: SnapshotSource{spec.Source, "sandbox", sourceDeleted}, Size: spec.Bytes,
		Spec:          SandboxSnapshotSpec{generation, then.Image, then.Memory, then.Region, then.Ports, workload.RenderVolumes(then.Volumes)},
		SavedContents: spec.contents(),
	}
	if spec.Ready {
		out.Status = "ready"
	}
	return out
}

func missingSnapshot(name string) error {
	return errs.E("", errs.NotExist, fmt.Sprintf("snapshot %.70q not found", name), nil)
}

func (s *Snapshots) visible(snap *snapshot) bool {
	return !snap.Spec.Internal && snap.Deleted == nil && (snap.Spec.Ready || s.held(snap))
}

// Terms of the snapshots that may be visible. One that is not ready also has its record's name as a term.
const (
	readyTerm   = "/ready"
	unreadyTerm = "/unready"
)

func sourceTerm(uid string) string   { return "/source " + uid }
func keyTerm(idOrName string) string { return "/key " + idOrName }

func snapshotKeys(snap *snapshot) kernel.Keys {
	if snap.Spec.Internal || snap.Deleted != nil {
		return kernel.Keys{}
	}
	terms := []string{sourceTerm(snap.Spec.SourceUID), keyTerm(snap.Spec.ID), keyTerm(snap.Meta.DisplayName)}
	if snap.Spec.Ready {
		return kernel.Keys{Terms: append(terms, readyTerm)}
	}
	return kernel.Keys{Terms: append(terms, unreadyTerm, snap.Name)}
}

// all lists the visible snapshots that have a term.
func (s *Snapshots) all(ctx context.Context, workspace, term string) ([]*snapshot, error) {
	list, err := s.Records.Find(ctx, workspace, 0, term)
	return slices.DeleteFunc(list, func(snap *snapshot) bool { return !s.visible(snap) }), err
}

// find takes an ID, or else a name. It looks among the snapshots of a sandbox, or with "" those of the workspace.
func (s *Snapshots) find(ctx context.Context, workspace, sourceUID, key string) (*snapshot, error) {
	term := keyTerm(key)
	if sourceUID != "" {
		term = sourceTerm(sourceUID)
	}
	list, err := s.all(ctx, workspace, term)
	if err != nil {
		return nil, err
	}
	if i := slices.IndexFunc(list, func(snap *snapshot) bool { return snap.Spec.ID == key }); i >= 0 {
		return list[i], nil
	}
	switch list = slices.DeleteFunc(list, func(snap *snapshot) bool { return snap.Meta.DisplayName != key }); len(list) {
	case 0:
		return nil, missingSnapshot(key)
	case 1:
		return list[0], nil
	}
	return nil, errs.Invalidf("%d sandboxes have a snapshot %s; use its ID", len(list), key)
}

func (s *Snapshots) findOfSandbox(ctx context.Context, req *api.Request, key string) (*resource, *snapshot, error) {
	r, err := s.sandboxes.get(ctx, req.Workspace, req.Path["sandboxName"])
	if err != nil {
		return nil, nil, err
	}
	snap, err := s.find(ctx, req.Workspace, r.UID, key)
	return r, snap, err
}

// planRunning is plan for the sandbox that a request names.
func (s *Snapshots) planRunning(ctx context.Context, workspace, sandbox, name string, withDrives bool) (*resource, *snapshot, error) {
	r, err := s.sandboxes.get(ctx, workspace, sandbox)
	if err == nil {
		err = checkRunning(r)
	}
	if err != nil {
		return nil, nil, err
	}
	if _, err := s.sandboxes.reach(ctx, workspace, sandbox); err != nil { // it may be restarting with the host
		return nil, nil, err
	}
	snap, err := s.plan(ctx, r, name, withDrives)
	return r, snap, err
}

func (s *Snapshots) create(ctx context.Context, req *api.Request) (any, error) {
	in, source := req.Body.(*SandboxSnapshotRequest), req.Path["sandboxName"]
	switch {
	case source == "" && in.Source == nil:
		return nil, errs.Invalidf("source.name is required: the sandbox to snapshot")
	case source == "":
		source = in.Source.Name
	case in.Source != nil && in.Source.Name != source:
		return nil, errs.Invalidf("source names another sandbox than the path; remove it")
	}
	if err := meta.CheckSnapshotName(in.Name); in.Name != "" && err != nil {
		return nil, err
	}
	r, snap, err := s.planRunning(ctx, req.Workspace, source, in.Name, in.IncludeDrives)
	if err != nil {
		return nil, err
	}
	new(object.Metadata).Apply(&snap.Meta, req.Principal)
	defer s.hold(snap)()
	if err := s.take(ctx, r, snap); err != nil {
		return nil, err
	}
	return renderSnapshot(snap, false), nil
}

func (s *Snapshots) read(ctx context.Context, req *api.Request) (any, error) {
	snap, err := s.find(ctx, req.Workspace, "", req.Path["snapshotName"])
	if err != nil {
		return nil, err
	}
	uid, err := s.sandboxes.UID(ctx, req.Workspace, snap.Spec.Source)
	return renderSnapshot(snap, uid != snap.Spec.SourceUID), ignoreNotExist(err)
}

func (s *Snapshots) list(ctx context.Context, req *api.Request) (any, error) {
	unready, err := s.all(ctx, req.Workspace, unreadyTerm)
	if err != nil {
		return nil, err
	}
	query := req.List
	query.Among = []string{readyTerm}
	for _, snap := range unready {
		query.Among = append(query.Among, snap.Name)
	}
	page, err := s.Records.List(ctx, req.Workspace, query, nil)
	if err != nil {
		return nil, err
	}
	var terms []string
	for _, snap := range page.Items {
		terms = append(terms, aliveUIDTerm(snap.Spec.SourceUID))
	}
	sources, err := s.sandboxes.Resources.Find(ctx, req.Workspace, 1, terms...)
	alive := map[string]bool{}
	for _, r := range sources {
		alive[r.UID] = true
	}
	return api.ListOf(page, func(snap *snapshot) SandboxSnapshot { return renderSnapshot(snap, !alive[snap.Spec.SourceUID]) }), err
}

func (s *Snapshots) listOfSandbox(ctx context.Context, req *api.Request) (any, error) {
	uid, err := s.sandboxes.UID(ctx, req.Workspace, req.Path["sandboxName"])
	if err != nil {
		return nil, err
	}
	list, err := s.all(ctx, req.Workspace, sourceTerm(uid))
	slices.SortFunc(list, func(a, b *snapshot) int { return a.Meta.CreatedAt.Compare(b.Meta.CreatedAt) })
	out := make([]SandboxSnapshot, len(list))
	for i, snap := range list {
		out[i] = renderSnapshot(snap, false)
	}
	return out, err
}

func (s *Snapshots) delete(ctx context.Context, req *api.Request) (any, error) {
	snap, err := s.find(ctx, req.Workspace, "", req.Path["snapshotName"])
	if err != nil {
		return nil, err
	}
	return api.NoContent{}, s.remove(ctx, snap)
}

func (s *Snapshots) deleteOfSandbox(ctx context.Context, req *api.Request) (any, error) {
	_, snap, err := s.findOfSandbox(ctx, req, req.Path["snapshotId"])
	if err != nil {
		return nil, err
	}
	return api.NoContent{}, s.remove(ctx, snap)
}

// remove hides a snapshot, and waits briefly until its data is gone. A starting fork delays that.
func (s *Snapshots) remove(ctx context.Context, snap *snapshot) error {
	_, err := s.Records.Update(ctx, snap.Workspace, snap.Name, func(now *snapshot) error {
		if now.UID == snap.UID && now.Deleted == nil {
			now.Deleted = new(time.Now().UTC())
		}
		return nil
	})
	if err != nil {
		return ignoreNotExist(err)
	}
	ctx, cancel := context.WithTimeout(ctx, overdueLimit)
	defer cancel()
	_, _ = s.Records.Wait(ctx, snap.Workspace, snap.Name, func(now *snapshot) bool { return now.UID != snap.UID }) // Reconcile finishes anyway
	return nil
}
