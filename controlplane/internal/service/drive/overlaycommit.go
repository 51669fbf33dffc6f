package drive

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/ownfork"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// commitTarget is a fork to which an overlay is committed.
type commitTarget struct {
	Name string       `json:"name"`
	ID   meta.DriveID `json:"id,omitempty"` // 0 until a commit has succeeded
	// Stage is the hidden fork of that fork into which the host writes.
	Stage string `json:"stage"`
	Layer string `json:"layer,omitempty"` // see node.Fold
	// CompleteAt is the node.Folded.At of the last commit, unless that has left something out.
	CompleteAt time.Time `json:"completeAt,omitzero"`
}

// commit is one attempt to commit an overlay.
type commit struct {
	*Overlays
	ownfork.Commit
	rec      *overlayRecord
	parent   *resource
	workload Workload
	instance node.Spec
	last     bool          // see node.Fold
	target   *commitTarget // in rec
}

// Commit writes the changes of an instance's overlay into a fork, for the caller of a request.
func (o *Overlays) Commit(ctx context.Context, req *api.Request, owner string, w Workload, s node.Spec, in ownfork.Commit) (ownfork.Committed, error) {
	c := commit{Overlays: o, Commit: in, workload: w, instance: s}
	return c.run(asCaller(ctx, req), owner, func(parent *resource) error { return o.drives.authorize(ctx, req, parent, toFork) })
}

// CommitAtEnd makes the commit that a workload has asked for with a label, and leaves the workload paused.
// errs.NotExist: there is nothing to commit, or no drive to commit to.
func (o *Overlays) CommitAtEnd(ctx context.Context, owner string, w Workload, s node.Spec, want ownfork.Overlay, labels map[string]string) error {
	in := ownfork.Commit{As: want.Name, Gitignore: want.AtEnd == ownfork.CommitUnignored, Labels: labels}
	if want.Keep > 0 {
		in.TTL = want.Keep.String()
	}
	c := commit{Overlays: o, Commit: in, workload: w, instance: s, last: true}
	_, err := c.run(metaclient.WithAuthor(ctx, creator(w)), owner, func(parent *resource) error {
		_, err := o.drives.accessOf(w, parent, access{path: want.DrivePath, mode: meta.ReadWrite})
		return err
	})
	return err
}

func (c *commit) run(ctx context.Context, owner string, authorize func(parent *resource) error) (out ownfork.Committed, err error) {
	_, err = expiryAfter(c.TTL)
	if err := errors.Join(err, (&object.Metadata{Labels: c.Labels}).Check()); err != nil {
		return out, err
	}
	if c.host == nil {
		return out, node.NoOverlays("it cannot run such sandboxes")
	}
	unlock, err := c.owners.Lock(ctx, owner)
	if err != nil {
		return out, err
	}
	defer unlock()
	if c.rec, err = c.records.Get(ctx, c.workload.Workspace, owner); err != nil {
		return out, err
	}
	if c.parent, err = c.driveOf(ctx, c.rec); err == nil {
		err = authorize(c.parent)
	}
	if err != nil {
		return out, err
	}
	base, err := c.grant(ctx, c.parent, c.rec.Spec)
	if err != nil {
		return out, err
	}
	fork, err := c.openFork(ctx)
	if err != nil {
		return out, err
	}
	isFirst := c.target.ID == 0
	if out, err = c.advance(ctx, fork, node.Fold{Base: base, Last: c.last}); err != nil && isFirst {
		_ = c.discard(ctx, fork) // otherwise the next commit continues with that fork
	}
	out.Fork, out.Created = fork.Name, isFirst
	return out, err
}

// committer is the CreatedBy of the forks of a workload's commits.
func committer(w Workload) string { return "overlay/" + creator(w) }

// openFork returns the fork of the last commit if that is asked for and still exists. Otherwise it creates a fork.
func (c *commit) openFork(ctx context.Context) (*resource, error) {
	last, next, w := &c.rec.Spec.Target, &c.rec.Spec.Next, c.workload
	name := cmp.Or(c.As, last.Name, next.Name, w.Name)
	c.target = next
	switch fork, err := c.drives.get(ctx, w.Workspace, name); {
	case err != nil:
	case fork.Status.Drive == last.ID:
		c.target = last
		return fork, nil
	case name == next.Name && fork.Meta.CreatedBy == committer(w):
		return fork, nil
	default:
		return nil, errs.E("", errs.Exist, "drive "+name+" already exists, and is not the fork of this sandbox's last commit", nil).
			WithHint("choose another name for the fork (--as)")
	}
	if err := c.drives.checkFreeName(ctx, w.Workspace, name); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), forkLimit)
	defer cancel()
	if err := c.deleteStages(ctx, *next); err != nil {
		return nil, err
	}
	*next = commitTarget{Name: name, Stage: meta.HiddenDrive(kernel.NewUID())}
	if err := c.store(ctx, c.rec); err != nil {
		return nil, err
	}
	planned := &resource{Workspace: w.Workspace, Name: name, Phase: deploying}
	planned.Meta.Labels, planned.Meta.CreatedBy = forkLabels(w, c.Labels), committer(w)
	planned.Spec.Expires, _ = expiryAfter(c.TTL) // it was checked
	planned.Status.ForkFrom, planned.Status.Origin.Drive = c.drives.info(c.parent).Name+"@"+c.rec.Spec.Base.Snapshot, c.parent.Status.Drive
	return c.drives.forkAsPlanned(ctx, planned)
}

// advance folds the overlay into the stage, which is not atomic, and then makes the fork equal to the stage, which is.
func (c *commit) advance(ctx context.Context, fork *resource, fold node.Fold) (out ownfork.Committed, err error) {
	target := c.target
	stage, err := c.drives.Cluster.Find(ctx, target.Stage)
	if errs.Is(err, errs.NotExist) && target.ID == 0 {
		stage, err = c.drives.Meta.Fork(context.WithoutCancel(ctx), c.drives.info(fork).Name, target.Stage)
	}
	if err == nil {
		fold.StageToken, err = c.drives.Tokens.Issue(stage, fold.Base.Path, meta.ReadWrite, overlayBearer)
	}
	if err != nil {
		return out, err
	}
	fold.Layer, fold.Path, fold.Exclude, fold.Gitignore = target.Layer, c.Path, c.Exclude, c.Gitignore
	folded, err := c.host.FoldOverlay(ctx, c.instance, fold)
	if errs.Is(err, errs.Quota) { // the stage also gets files that the filters leave out, so only the fork's present quota counts
		if err = c.drives.Meta.Leader(ctx, stage.Group, meta.CallSetQuota,
			&meta.QuotaCall{Group: stage.Group, Drive: stage.ID, MaxBytes: new(uint64), MaxFiles: new(uint64)}, &meta.Empty{}); err == nil {
			folded, err = c.host.FoldOverlay(ctx, c.instance, fold)
		}
	}
	if err != nil {
		return out, err
	}
	reply, err := c.drives.Meta.MergeWith(ctx, target.Stage, meta.MergeCall{Options: &meta.MergeOptions{
		FastForward: true, Path: meta.RawPath(c.Path), Exclude: c.Exclude, Gitignore: c.Gitignore, ExcludeGitPrograms: c.ExcludeGitPrograms,
	}})
	if errs.Is(err, errs.Exist) {
		return out, errs.E("", errs.Exist, "somebody else has changed drive "+fork.Name+" since the last commit, so nothing was committed", nil).
			WithHint("commit to a new fork (--as)")
	} else if err != nil {
		return out, err
	}
	out = ownfork.Committed{Added: reply.Added, Modified: reply.Modified, Removed: reply.Removed, LeftOut: max(reply.LeftOut, uint64(folded.Skipped)), Warning: reply.Warning}
	isFirst := target.ID == 0
	target.ID, target.Layer, target.CompleteAt = fork.Status.Drive, folded.Layer, folded.At
	if out.LeftOut > 0 || c.Path != "" || folded.OpenForWriting {
		target.CompleteAt = time.Time{}
	}
	if isFirst {
		if err := c.deleteStages(ctx, c.rec.Spec.Target); err != nil {
			return out, err
		}
		c.rec.Spec.Target, c.rec.Spec.Next = *target, commitTarget{}
	}
	if err := c.store(ctx, c.rec); err != nil || isFirst || c.TTL == "" && len(c.Labels) == 0 {
		return out, err
	}
	_, err = c.drives.Drives.Update(ctx, fork.Workspace, fork.Name, func(r *resource) error {
		maps.Copy(r.Meta.Labels, c.Labels)
		return applyTTL(c.TTL, r)
	})
	return out, err
}

// discard takes back a first commit that has failed, so that nobody takes its empty fork for the result.
// A fork with changes stays: the commit may have succeeded after all, or somebody else has written to the fork.
func (c *commit) discard(ctx context.Context, fork *resource) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), forkLimit)
	defer cancel()
	states, err := c.drives.Meta.ForkStates(ctx, []meta.DriveInfo{c.drives.info(fork)})
	if err != nil || states[fork.Status.Drive] != meta.ForkUnchanged {
		return err
	}
	if err := errors.Join(c.deleteStages(ctx, c.rec.Spec.Next), c.drives.removeExactly(ctx, fork)); err != nil {
		return err
	}
	c.rec.Spec.Next = commitTarget{}
	return c.store(ctx, c.rec)
}

func (o *Overlays) deleteStages(ctx context.Context, targets ...commitTarget) (err error) {
	for _, t := range targets {
		if t.Stage != "" {
			err = errors.Join(err, ignoreNotExist(o.drives.Cluster.Delete(ctx, t.Stage)))
		}
	}
	return err
}
