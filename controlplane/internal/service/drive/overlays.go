package drive

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/ownfork"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
	"agentdrive/internal/keylock"
	"agentdrive/metaserver/meta"
)

// Overlays keeps the bases of overlays, and commits their changes; see controlplane/node/overlays/DESIGN.md.
// An owner is the unique ID of a sandbox, a job's task, or a sandbox's snapshot. Each method can be repeated.
type Overlays struct {
	drives  *Service
	records *kernel.Collection[overlay, struct{}] // by owner
	agent   node.Agent
	host    node.OverlayAgent // nil if agent is none

	owners keylock.Locks[string]       // taken first
	bases  keylock.Locks[meta.DriveID] // by drive, while its snapshots for overlays are created or deleted
}

// overlay is stored before anything that it names is made.
type overlay struct {
	Base      overlayBase `json:"base"`
	DrivePath string      `json:"drivePath"`
	// Workload is the ID of the instance that started last.
	Workload string `json:"workload,omitempty"`
	// Target is the fork of the last commit. Next is a new fork, which takes its place once a commit to it has succeeded.
	Target commitTarget `json:"target,omitzero"`
	Next   commitTarget `json:"next,omitzero"`
}

type overlayBase struct {
	Drive    string       `json:"drive"`
	DriveID  meta.DriveID `json:"driveId"`
	Snapshot string       `json:"snapshot"`
	// Automatic means that the snapshot was taken for overlays, and ends with the last.
	Automatic bool `json:"automatic,omitempty"`
	// SnapshotID is 0 until the snapshot is known to exist. Another snapshot may get its name later.
	SnapshotID meta.DriveID `json:"snapshotId,omitempty"`
	HasXattrs  bool         `json:"hasXattrs,omitempty"`
}

func (b overlayBase) String() string { return b.Drive + "@" + b.Snapshot }

type overlayRecord = kernel.Resource[overlay, struct{}]

// overlayBearer holds the tokens of bases, which are shared. So a workload's access ends with the workload; see withdraw.
const overlayBearer = "overlays"

// NewOverlays adds overlays to a service that does not run yet.
func NewOverlays(s *Service, records kernel.Records, agent node.Agent) *Overlays {
	s.overlays = &Overlays{drives: s, records: kernel.NewCollection[overlay, struct{}](records, "overlay"), agent: agent}
	s.overlays.records.IndexBy(overlayKeys)
	s.overlays.host, _ = agent.(node.OverlayAgent)
	return s.overlays
}

// Check refuses an overlay that this cluster cannot make, or that the workload may not have.
func (o *Overlays) Check(ctx context.Context, w Workload, want ownfork.Overlay) error {
	if o.host == nil || o.drives.Meta == nil {
		return node.NoOverlays("it cannot run such sandboxes")
	}
	if err := o.host.CheckOverlays(); err != nil {
		return err
	}
	if m, err := o.drives.Meta.Map(ctx); err != nil {
		return err
	} else if m.ClusterVersion < meta.GateOverlays {
		return errs.Invalidf("an overlay needs cluster version 7; finish the upgrade first, or use a fork")
	}
	need := access{path: want.DrivePath, mode: meta.ReadOnly}
	if want.AtEnd != "" { // as for a fork of its own
		need.mode = meta.ReadWrite
	}
	name, _, _ := meta.SplitSnapshot(want.From)
	r, err := o.drives.get(ctx, w.Workspace, name)
	if err == nil {
		_, err = o.drives.accessOf(w, r, need)
	}
	return cannotOverlay(want.From, err)
}

// cannotOverlay is as cannotFork.
func cannotOverlay(from string, err error) error {
	kind := errs.KindOf(err)
	if err == nil {
		return nil
	} else if kind == errs.NotExist {
		kind = errs.Invalid
	}
	return errs.E("", kind, "cannot make an overlay of "+from+": "+api.PublicMessage(err), nil).WithHint(errs.HintOf(err))
}

// Start calls start with the overlay of a workload. The owner's first start chooses the base.
func (o *Overlays) Start(ctx context.Context, owner string, w Workload, want ownfork.Overlay, start func(*node.Overlay) error) error {
	base, err := o.open(ctx, owner, w, want)
	if err != nil {
		return cannotOverlay(want.From, err)
	}
	if err := start(want.On(base)); err != nil {
		return err
	}
	// A withdrawal during the start may have found nothing to stop.
	if w, err = o.drives.Workloads.Find(ctx, node.Spec{ID: w.ID, Workspace: w.Workspace, Name: w.Name}); err == nil {
		_, err = o.open(ctx, owner, w, want)
	}
	if err != nil {
		return errors.Join(cannotOverlay(want.From, err), o.agent.Suspend(ctx, w.ID))
	}
	return nil
}

func (o *Overlays) open(ctx context.Context, owner string, w Workload, want ownfork.Overlay) (node.OverlayBase, error) {
	unlock, err := o.owners.Lock(ctx, owner)
	if err != nil {
		return node.OverlayBase{}, err
	}
	defer unlock()
	rec, err := o.records.Get(ctx, w.Workspace, owner)
	if err == nil && rec.Spec.Base.SnapshotID == 0 { // an earlier attempt was interrupted
		if err := o.release(ctx, rec); err != nil {
			return node.OverlayBase{}, err
		}
	}
	if errs.Is(err, errs.NotExist) || err == nil && rec.Spec.Base.SnapshotID == 0 {
		rec, err = o.chooseBase(ctx, owner, w, want)
	}
	if err == nil && rec.Spec.Workload != w.ID {
		rec.Spec.Workload = w.ID
		err = o.store(ctx, rec)
	}
	if err != nil {
		return node.OverlayBase{}, err
	}
	r, err := o.driveOf(ctx, rec)
	if err == nil {
		_, err = o.drives.accessOf(w, r, access{path: rec.Spec.DrivePath, mode: meta.ReadOnly})
	}
	if err != nil {
		return node.OverlayBase{}, err
	}
	return o.grant(ctx, r, rec.Spec)
}

func (o *Overlays) store(ctx context.Context, rec *overlayRecord) error {
	return o.records.SetSpec(ctx, rec.Workspace, rec.Name, rec.Spec)
}

// driveOf returns errs.NotExist if the drive was deleted, even if another has its name.
func (o *Overlays) driveOf(ctx context.Context, rec *overlayRecord) (*resource, error) {
	r, err := o.drives.get(ctx, rec.Workspace, rec.Spec.Base.Drive)
	if errs.Is(err, errs.NotExist) || err == nil && r.Status.Drive != rec.Spec.Base.DriveID {
		return nil, errs.E("", errs.NotExist, "drive "+rec.Spec.Base.Drive+" was deleted", nil)
	}
	return r, err
}

func (o *Overlays) grant(ctx context.Context, r *resource, ov overlay) (node.OverlayBase, error) {
	d, err := o.drives.Cluster.Find(ctx, o.drives.info(r).Name+"@"+ov.Base.Snapshot)
	if errs.Is(err, errs.NotExist) || err == nil && d.ID != ov.Base.SnapshotID {
		err = errs.E("", errs.NotExist, "the overlay's base, snapshot "+ov.Base.String()+", was deleted", nil)
	}
	if err != nil {
		return node.OverlayBase{}, err
	}
	key := sha256.Sum256(fmt.Append(nil, uint64(d.ID), ":", ov.DrivePath)) // a collision would show another subtree
	base := node.OverlayBase{Key: hex.EncodeToString(key[:16]), Drive: d.Name, Path: ov.DrivePath, HasXattrs: ov.Base.HasXattrs}
	base.Token, err = o.drives.Tokens.Issue(d, ov.DrivePath, meta.ReadOnly, overlayBearer)
	return base, err
}

// chooseBase creates the record of an owner.
func (o *Overlays) chooseBase(ctx context.Context, owner string, w Workload, want ownfork.Overlay) (*overlayRecord, error) {
	name, snapshot, named := meta.SplitSnapshot(want.From)
	r, err := o.drives.get(ctx, w.Workspace, name)
	if err != nil {
		return nil, err
	}
	// A canceled call could still create its snapshot after Release has looked for it.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), forkLimit)
	defer cancel()
	unlock, err := o.bases.Lock(ctx, r.Status.Drive)
	if err != nil {
		return nil, err
	}
	defer unlock()
	rec := &overlayRecord{Workspace: w.Workspace, Name: owner, Spec: overlay{DrivePath: want.DrivePath, Workload: w.ID}}
	base, drive := &rec.Spec.Base, o.drives.info(r).Name
	*base = overlayBase{Drive: name, DriveID: r.Status.Drive, Snapshot: snapshot, Automatic: !named}
	if !named {
		base.Snapshot = "overlay-" + kernel.NewUID()
		if err := o.records.Create(ctx, rec); err != nil {
			return nil, err
		}
		if base.Snapshot, err = o.presentState(ctx, drive, rec); err != nil {
			return nil, err
		}
	}
	d, err := o.drives.Cluster.Find(ctx, drive+"@"+base.Snapshot)
	if err != nil {
		return nil, err
	}
	if shared, err := o.baseInUse(ctx, rec, snapshotIDTerm(r.Status.Drive, d.ID)); err != nil {
		return nil, err
	} else if shared != nil {
		*base = *shared
		return rec, o.store(ctx, rec)
	}
	found, err := o.drives.Meta.InspectSnapshot(ctx, drive, base.Snapshot, true)
	if err != nil {
		return nil, err
	}
	base.SnapshotID, base.HasXattrs = d.ID, found.HasXattrs
	return rec, o.store(ctx, rec)
}

// presentState returns a snapshot with all that was written to a drive so far: one that is in use if the
// drive has not changed since, and otherwise a new one with the name in rec.
func (o *Overlays) presentState(ctx context.Context, drive string, rec *overlayRecord) (string, error) {
	name := rec.Spec.Base.Snapshot
	if _, err := o.drives.Meta.CreateSnapshot(ctx, drive, name, "the base of overlays"); err != nil {
		return "", err
	}
	found, err := o.drives.Meta.InspectSnapshot(ctx, drive, name, false)
	if err != nil {
		return name, err
	}
	var terms []string
	for _, same := range found.Same {
		terms = append(terms, automaticTerm(rec.Spec.Base.DriveID, same))
	}
	shared, err := o.baseInUse(ctx, rec, terms...)
	if shared == nil {
		return name, err
	}
	return shared.Snapshot, o.drives.Meta.DeleteSnapshot(ctx, drive, name, false)
}

func snapshotTerm(drive meta.DriveID, snapshot string) string {
	return fmt.Sprint(uint64(drive), "@", snapshot)
}
func snapshotIDTerm(drive, snapshot meta.DriveID) string {
	return idTerm(drive) + " " + idTerm(snapshot)
}
func automaticTerm(drive meta.DriveID, snapshot string) string {
	return "automatic " + snapshotTerm(drive, snapshot)
}

func overlayKeys(rec *overlayRecord) kernel.Keys {
	b := rec.Spec.Base
	terms := []string{snapshotTerm(b.DriveID, b.Snapshot), snapshotIDTerm(b.DriveID, b.SnapshotID)}
	if b.Automatic && b.SnapshotID != 0 {
		terms = append(terms, automaticTerm(b.DriveID, b.Snapshot))
	}
	return kernel.Keys{Terms: terms}
}

// baseInUse returns the base of another owner's record that has one of the terms, or nil.
func (o *Overlays) baseInUse(ctx context.Context, own *overlayRecord, terms ...string) (*overlayBase, error) {
	found, err := o.records.Find(ctx, own.Workspace, 2, terms...)
	for _, rec := range found {
		if rec.Name != own.Name {
			return &rec.Spec.Base, nil
		}
	}
	return nil, err
}

// Share gives the owner to the base of the owner from, which must not be released meanwhile. If to has a record, it forgets its last commit.
func (o *Overlays) Share(ctx context.Context, workspace, from, to string) error {
	source, err := o.records.Get(ctx, workspace, from)
	if err != nil {
		return err
	}
	unlock, err := o.owners.Lock(ctx, to)
	if err != nil {
		return err
	}
	defer unlock()
	if old, err := o.records.Get(ctx, workspace, to); err == nil {
		if err := o.deleteStages(ctx, old.Spec.Target, old.Spec.Next); err != nil {
			return err
		}
	} else if !errs.Is(err, errs.NotExist) {
		return err
	}
	return o.records.SetSpec(ctx, workspace, to, overlay{Base: source.Spec.Base, DrivePath: source.Spec.DrivePath})
}

// Release deletes what only this owner needs. The forks of its commits stay.
func (o *Overlays) Release(ctx context.Context, workspace, owner string) error {
	unlock, err := o.owners.Lock(ctx, owner)
	if err != nil {
		return err
	}
	defer unlock()
	rec, err := o.records.Get(ctx, workspace, owner)
	if err != nil {
		return ignoreNotExist(err)
	}
	return o.release(ctx, rec)
}

func (o *Overlays) release(ctx context.Context, rec *overlayRecord) error {
	if err := o.deleteStages(ctx, rec.Spec.Target, rec.Spec.Next); err != nil {
		return err
	}
	base := rec.Spec.Base
	if !base.Automatic {
		return o.records.Remove(ctx, rec)
	}
	unlock, err := o.bases.Lock(ctx, base.DriveID)
	if err != nil {
		return err
	}
	defer unlock()
	other, err := o.baseInUse(ctx, rec, snapshotTerm(base.DriveID, base.Snapshot))
	if err == nil && other == nil {
		err = ignoreNotExist(o.drives.Meta.DeleteSnapshot(ctx, o.drives.ClusterName(rec.Workspace, base.Drive), base.Snapshot, true))
	}
	if err != nil && !isLost(err) {
		return err
	}
	return o.records.Remove(ctx, rec)
}

func ignoreNotExist(err error) error {
	_, err = absent(err)
	return err
}

// withdraw stops the workloads whose overlays of r they may no longer have. Their layers stay.
func (o *Overlays) withdraw(ctx context.Context, r *resource, workloads ...Workload) error {
	if o == nil {
		return nil
	}
	return o.records.Each(ctx, r.Workspace, func(rec *overlayRecord) error {
		i := slices.IndexFunc(workloads, func(w Workload) bool { return w.ID == rec.Spec.Workload })
		if i < 0 || rec.Spec.Base.DriveID != r.Status.Drive {
			return nil
		}
		if _, denied := o.drives.accessOf(workloads[i], r, access{path: rec.Spec.DrivePath, mode: meta.ReadOnly}); denied == nil {
			return nil
		}
		return o.agent.Suspend(ctx, rec.Spec.Workload)
	})
}

// HasFork reports false only if no drive has the name.
func (o *Overlays) HasFork(ctx context.Context, workspace, name string) bool {
	_, err := o.drives.get(ctx, workspace, name)
	return !errs.Is(err, errs.NotExist)
}

// Uncommitted reports whether the overlay of an instance may have changes that its last commit lacks.
func (o *Overlays) Uncommitted(ctx context.Context, workspace, owner, instance string) bool {
	var since time.Time
	if rec, err := o.records.Get(ctx, workspace, owner); err == nil {
		since = rec.Spec.Target.CompleteAt
	}
	if o.host == nil {
		return true
	}
	changed, err := o.host.OverlayChanged(ctx, instance, since)
	return changed || err != nil
}
