//go:build linux

package trycmd

import (
	"context"
	"errors"
	"slices"
	"time"

	"agentdrive/cmd/internal/cli/internal/copying"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/drivepath"
	"agentdrive/cmd/internal/cli/internal/meter"
	"agentdrive/fuseclient/transfer"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// copiedSnapshot is the snapshot of a project's drive from the end of the last copy.
const copiedSnapshot = "copied"

// upload makes the project's drive equal to the checkout. It enters only the directories that have changed.
func (p *project) upload(ctx context.Context, c checkout, includeIgnored bool) error {
	// The lock file of an editor's `git status` would stop git in the fork for good.
	gitLocks, err := transfer.ParsePatterns([]string{"/.git/**.lock"})
	if err != nil {
		return err
	}
	job := &transfer.Job{
		From: transfer.Local{}, Sources: []string{c.top + "/"}, Dst: "/", Recursive: true, Exclude: gitLocks,
		Delete: true, Gitignore: p.isRemote && !includeIgnored, DeleteIgnored: true,
	}
	if err := copying.Prepare(ctx, p.a, p.in, job, c.top); err != nil {
		return err
	}
	outline, err := job.Outline(ctx)
	if err != nil {
		return err
	}
	if err := p.keepOthersChanges(ctx); err != nil {
		return err
	}
	job.Unchanged = outline.Common(p.Outline)
	if _, unchanged := job.Unchanged["."]; unchanged {
		return nil
	}
	if len(job.Unchanged) == 0 {
		p.a.Note("agentdrive: copying %s (%s) to drive %s; later runs copy only changes", display.QuotePath(c.top), display.Size(uint64(outline["."].Size)), p.Drive)
		if job.Gitignore {
			p.a.Note("agentdrive: files that git ignores stay here; --include-ignored sends them too")
		}
	}
	p.Outline = nil
	if err := p.save(); err != nil {
		return err
	}
	var failed []string
	printError := meter.FileErrors(p.a)
	job.OnError = func(name string, err error) {
		printError(name, err)
		failed = append(failed, name)
		outline.Forget(name)
	}
	switch err := p.copy(ctx, job); {
	case !errors.Is(err, transfer.ErrIncomplete):
		if err != nil {
			return err
		}
	case c.isGit && !c.ignoresAll(ctx, failed):
		return errs.E("", errs.IO, "some files were not copied, so the branch would delete them", nil).WithHint("fix the causes, or add the files to .gitignore")
	default:
		p.a.Note("agentdrive: warning: the fork lacks those files, or has older versions")
	}
	if err := p.replaceSnapshot(ctx, p.Drive, copiedSnapshot); err != nil {
		return err
	}
	p.Outline = outline
	return p.save()
}

func (p *project) copy(ctx context.Context, job *transfer.Job) error {
	onWait := copying.WaitNotice(p.a)
	return copying.AcrossSessions(ctx, func() error {
		session, root, err := drivepath.Resolve(ctx, p.a, p.in, p.Drive+":/", meta.ReadWrite)
		if err != nil {
			return err
		}
		session.Dir, session.NeedsData, session.Copies, session.OnWait = "(try)", true, true, onWait
		return drivepath.WithDrive(ctx, p.a, p.in, session, func(d transfer.Drive) error {
			d.User = meta.Cred{} // the drive's owner, as whom sandboxes and an ordinary user's mount act
			job.To, job.Dst = d, root
			onWait(false)
			if p.a.Terminal && !p.a.JSON {
				defer copying.ShowProgress(ctx, p.a, job)()
			}
			return job.Run(ctx)
		})
	}, onWait)
}

// keepOthersChanges drops the outline if something else, such as a merge, has changed the drive since the
// last copy. The next copy takes those changes back, so a snapshot keeps them.
func (p *project) keepOthersChanges(ctx context.Context) error {
	if p.Outline == nil {
		return nil
	}
	ctx, cancel := p.step(ctx)
	defer cancel()
	changed, err := p.changedSince(ctx, p.Drive+"@"+copiedSnapshot, p.Drive)
	if err != nil || !changed {
		return err
	}
	name := "changed-" + time.Now().UTC().Format("20060102-150405.000")
	if _, err := p.mc.CreateSnapshot(ctx, p.Drive, name, ""); err != nil {
		return err
	}
	p.a.Note("agentdrive: warning: drive %[1]s has been changed, and becomes a copy of your directory again; the snapshot %[1]s@%[2]s keeps those changes", p.Drive, name)
	p.Outline = nil
	return nil
}

// changedSince reports whether a drive differs from a snapshot, or whether that snapshot is gone. "" is the start of a fork.
// Git's index does not count, since even `git status` writes that file.
func (i *installation) changedSince(ctx context.Context, snapshot, drive string) (bool, error) {
	diff, err := i.mc.DiffWith(ctx, snapshot, drive, meta.DiffCall{})
	if errs.Is(err, errs.NotExist) || errs.Is(err, errs.TooBig) {
		return true, nil
	}
	return slices.ContainsFunc(diff.Changes, func(c meta.PathChange) bool { return string(c.Path) != "/.git/index" }), err
}

func (i *installation) replaceSnapshot(ctx context.Context, drive, name string) error {
	ctx, cancel := i.step(ctx)
	defer cancel()
	if err := i.mc.DeleteSnapshot(ctx, drive, name, true); err != nil && !errs.Is(err, errs.NotExist) {
		return err
	}
	_, err := i.mc.CreateSnapshot(ctx, drive, name, "")
	return err
}
