// Package push uploads the changes of a fork to the bucket from which its parent was imported.
// No other package can write to a user's bucket, and only the command line imports this package.
//
// A push reads a snapshot of the fork, so programs can go on writing. It first compares each changed
// path with its object, and writes only if there is no conflict. Each write names the ETag that the
// comparison saw, so a change that somebody makes in between is a conflict too.
//
// A fork's base moves only with an update, so a second push lists the first push's changes again.
// The cluster records what the earlier pushes did to each path (records.go). A push replaces or deletes
// only an object that is the fork's base, or that such a record names.
//
// This package is not a supported API.
package push

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/minio/minio-go/v7"
	"golang.org/x/sync/errgroup"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/metaserver/mirror"
)

// parallelFiles is how many files are compared at once, and with Job.AnyOrder written.
const parallelFiles = 16

// Files reads the files of a snapshot.
type Files interface {
	// Open returns size bytes of a regular file, from offset on.
	Open(ctx context.Context, path string, offset, size int64) (io.ReadCloser, error)
}

// Job describes a push.
type Job struct {
	Meta *metaclient.Client
	Fork string
	// Filter selects the changes by its Path, Exclude and Gitignore.
	Filter meta.DiffCall
	Delete bool
	DryRun bool
	// Profile names other credentials than the drive's.
	Profile string
	// Encryption and KMSKey are the server-side encryption of the uploads; see chooseEncryption.
	Encryption, KMSKey string
	// AnyOrder writes several objects at once.
	AnyOrder bool
	// Unconditional compares each object just before its write, instead of sending a condition.
	Unconditional bool
	// WithFiles calls use with the files of DRIVE@SNAPSHOT.
	WithFiles func(ctx context.Context, snapshot string, use func(Files) error) error
	// Progress is updated while the push runs.
	Progress Progress
}

// Progress counts the work of a push. Safe for concurrent use.
type Progress struct {
	Paths, Compared    atomic.Int64
	Checked            atomic.Int64 // other steps: checks for clashes, reads of settings, batches of records
	BytesRead          atomic.Int64 // for comparisons
	Writes, Written    atomic.Int64 // uploads and deletions
	Bytes, BytesStored atomic.Int64
}

// Action is what a push does with a path.
type Action string

// Actions.
const (
	Create   Action = "create"
	Replace  Action = "replace"
	Delete   Action = "delete"
	Keep     Action = "keep"     // the fork has removed the file, but Job.Delete is not set
	Skip     Action = "skip"     // S3 cannot hold the change, or somebody has taken it back in the bucket
	Conflict Action = "conflict" // somebody else has changed the object
	Refuse   Action = "refuse"   // the file cannot be uploaded as it is

	unchanged Action = "" // the bucket needs no change
)

func (a Action) writes() bool { return a == Create || a == Replace || a == Delete }

// Change is one line of a push's report. A path can have a Skip beside another change.
type Change struct {
	Action Action `json:"action"`
	Path   string `json:"path"`
	Size   uint64 `json:"size,omitempty"`
	Reason string `json:"reason,omitempty"`
	// Done says that the object was created, replaced or deleted.
	Done bool `json:"done"`
}

// Result says what a push has done, or would do.
type Result struct {
	Location string   `json:"location"`
	Changes  []Change `json:"changes"`
	Warnings []string `json:"warnings,omitempty"`
}

// pusher is one run of a Job.
type pusher struct {
	*Job
	source    meta.DriveSource
	parent    string
	bucket    *writer
	files     Files
	snapshots snapshots
	forkID    string // unique among all clusters
	entries   []*entry
	skipped   []Change
	drive     meta.DriveInfo

	recordsMu  sync.Mutex
	records    map[string]meta.PushedPath // as the cluster has them
	unrecorded []*entry                   // writes that have ended, but are still recorded as planned
}

// Run pushes the fork. Conflicts and refused files are in the result, and are no error.
// After an error, the result tells what was done until then.
func (j *Job) Run(ctx context.Context) (Result, error) {
	p := &pusher{Job: j}
	err := p.open(ctx)
	if err != nil {
		return Result{}, err
	}
	if err = p.listChanges(ctx); err == nil && len(p.entries) > 0 {
		err = j.WithFiles(ctx, p.snapshots.currentVersion(), func(files Files) error {
			p.files = files
			return p.compareAndWrite(ctx)
		})
	}
	complete := err == nil && !p.DryRun && !p.isStopped()
	if recordErr := p.recordResults(ctx, complete); recordErr != nil && err == nil {
		complete, err = false, errs.E("", errs.Other, "cannot record the push", recordErr).WithHint("repeat the command")
	}
	r := Result{Location: p.source.Location, Changes: []Change{}, Warnings: p.bucket.warnings}
	if cleanErr := p.deleteUnneededSnapshots(ctx, complete); cleanErr != nil {
		r.Warnings = append(r.Warnings, fmt.Sprintf("cannot delete a snapshot that the push no longer needs: %v", cleanErr))
	}
	for _, e := range p.entries {
		if e.action != unchanged && (err == nil || e.done) {
			r.Changes = append(r.Changes, Change{e.action, "/" + e.path, e.size, e.reason, e.done})
			for _, reason := range e.dropped {
				r.Changes = append(r.Changes, Change{Action: Skip, Path: "/" + e.path, Reason: reason})
			}
		}
	}
	if err == nil {
		r.Changes = append(r.Changes, p.skipped...)
	}
	return r, err
}

// open checks that the drive can be pushed, and connects to its bucket.
func (p *pusher) open(ctx context.Context) error {
	reply, err := p.Meta.Source(ctx, p.Fork, false)
	if err != nil {
		return err
	}
	history, err := p.Meta.History(ctx, p.Fork, false)
	if err != nil {
		return err
	}
	refuse := func(problem, hint string) error {
		return errs.E("", errs.Invalid, fmt.Sprintf("drive %s %s", p.Fork, problem), nil).WithHint(hint)
	}
	switch source := reply.Source; {
	case source == nil:
		return refuse("has no bucket behind it", "push a fork of a drive that `agentdrive drive import` has made")
	case source.Detached:
		return refuse("was detached from "+source.Location, "import the bucket again, and copy the files to a fork of the new drive")
	case source.Copying:
		return refuse("is being detached from "+source.Location, "to keep the bucket, run `agentdrive drive detach --cancel` for the imported drive")
	case source.Role != meta.SourceFork || len(history.Ancestors) == 0:
		return refuse("mirrors "+source.Location+", and has no changes of its own", "push one of its forks")
	case history.Ancestors[0].ID != source.Mirror:
		return refuse("is a fork of the fork "+history.Ancestors[0].Drive, "merge it with `agentdrive drive merge`, and push "+history.Ancestors[0].Drive)
	case history.Ancestors[0].Deleted:
		return refuse("has lost its parent "+history.Ancestors[0].Drive, "import the bucket again, and copy the files to a fork of the new drive")
	}
	p.source, p.parent = *reply.Source, history.Ancestors[0].Drive
	p.snapshots = findSnapshots(p.Fork, history.Snapshots)
	if err := p.Meta.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: p.Fork}, &p.drive); err != nil {
		return err
	}
	p.forkID = fmt.Sprintf("%d-%d", p.drive.ID, p.drive.Created)
	// The records are read before the snapshot is taken, so they name no object that is newer than the snapshot.
	if p.records, err = p.Meta.Pushed(ctx, p.Fork); err != nil {
		return err
	}
	var warnings []string
	service, err := mirror.ServiceOf(ctx, p.Meta, p.Fork, &p.source, func(text string) { warnings = append(warnings, text) })
	if err != nil {
		return err
	}
	service.Profile, service.Unsigned = cmp.Or(p.Profile, service.Profile), false
	p.bucket, err = newWriter(service, p.source.Location, &p.Progress)
	p.bucket.warnings, p.bucket.unconditional = warnings, p.Unconditional
	return err
}

func (p *pusher) compareAndWrite(ctx context.Context) error {
	p.Progress.Paths.Store(int64(len(p.entries)))
	if err := forEach(ctx, p.entries, &p.Progress.Compared, p.compare); err != nil {
		return err
	}
	refuseClashes(p.entries)
	if err := p.findForeignClashes(ctx); err != nil {
		return err
	}
	if err := p.refuseLosses(ctx); err != nil {
		return err
	}
	uploads, deletions := p.entriesWith(Create, Replace), p.entriesWith(Delete)
	if err := forEach(ctx, uploads, &p.Progress.Checked, p.chooseSettings); err != nil {
		return err
	}
	p.warnOfLostSettings(uploads)
	if p.DryRun && !p.Unconditional && len(deletions) > 0 && !p.source.Versioned {
		p.bucket.warnings = append(p.bucket.warnings, "the bucket keeps no versions, so the push will be refused if the store ignores the conditions of deletions; a dry run cannot test that")
	}
	if p.DryRun || p.isStopped() {
		return nil
	} else if len(uploads)+len(deletions) == 0 {
		return p.warnOfHiddenObjects(ctx) // an interrupted push may have made all writes
	}
	needs := requests{deletions: len(deletions) > 0}
	for _, e := range uploads {
		p.Progress.Bytes.Add(int64(e.size))
		needs.multipart = needs.multipart || len(e.digest.parts) > 1
	}
	// A program writes what refers to data after that data. So uploads follow the order of writing, and deletions reverse it.
	slices.SortStableFunc(uploads, func(a, b *entry) int { return compareWritten(&a.file, &b.file) })
	slices.SortStableFunc(deletions, compareDeletions)
	writes := slices.Concat(uploads, deletions)
	if err := p.checkStore(ctx, writes, needs); err != nil {
		return err
	}
	p.Progress.Writes.Store(int64(len(writes)))
	// Deletions come last, so that the bucket has a renamed file under one of its names at all times.
	steps := slices.Chunk(writes, 1)
	if p.AnyOrder {
		steps = slices.Values([][]*entry{uploads, deletions})
	}
	for step := range steps {
		if err := forEach(ctx, step, &p.Progress.Written, p.writeRecorded); err != nil || slices.ContainsFunc(step, (*entry).stopsPush) {
			return err
		}
	}
	return p.warnOfHiddenObjects(ctx)
}

// compareDeletions puts the newest file first, and each folder marker after what is in its folder.
func compareDeletions(a, b *entry) int {
	switch {
	case a.isFolderMarker() && b.isFolderMarker():
		return strings.Compare(b.path, a.path)
	case a.isFolderMarker():
		return 1
	case b.isFolderMarker():
		return -1
	}
	return compareWritten(&b.base, &a.base)
}

// compareWritten orders files by their modification times. Archives and listings have whole seconds, so times
// can be equal. Names such as _SUCCESS and _delta_log, which by Hadoop's convention are not data, then come last.
func compareWritten(a, b *meta.ObjectFile) int {
	rank := func(f *meta.ObjectFile) int { return strings.Count("/"+string(f.Path), "/_") }
	return cmp.Or(cmp.Compare(a.Modified, b.Modified), cmp.Compare(rank(a), rank(b)))
}

// warnOfHiddenObjects looks at the directories that have replaced files. MinIO stores the key "a/b",
// but does not list it while the key "a" has old versions.
func (p *pusher) warnOfHiddenObjects(ctx context.Context) error {
	directories := map[string]bool{}
	for _, e := range p.entriesWith(Create, unchanged) {
		for dir := range parentsOf(e.path) {
			directories[dir] = directories[dir] || e.exists && e.changed
		}
	}
	for _, e := range p.entries {
		if !directories[e.path] {
			continue
		}
		if listed, err := p.bucket.listsKeysBelow(ctx, e.key); err != nil {
			return err
		} else if !listed {
			p.bucket.warnings = append(p.bucket.warnings, fmt.Sprintf(
				"the store does not list the objects below %q, so a refresh will not find them; delete the old versions of that key, "+
					"but first replace each file that still reads from them, such as a renamed file, with a copy", e.key))
		}
	}
	return nil
}

func (p *pusher) isStopped() bool { return slices.ContainsFunc(p.entries, (*entry).stopsPush) }

func (e *entry) stopsPush() bool { return e.action == Conflict || e.action == Refuse }

// writeAttempts bounds the writes of one object whose condition fails although a comparison finds no conflict.
const writeAttempts = 4

// write carries out an entry's action. A failed condition is not always a conflict: the client
// repeats a request whose reply was lost, and the repetition then fails on the first request's result.
func (p *pusher) write(ctx context.Context, e *entry) (err error) {
	planned := e.action
	for range writeAttempts {
		var stored minio.UploadInfo
		if e.action == Delete {
			err = p.bucket.delete(ctx, e.key, e.object.etag)
		} else {
			stored, err = p.bucket.upload(ctx, e.key, e.object, p.contentOf(e))
		}
		if !errors.Is(err, errConditionFailed) {
			if e.done = err == nil; e.done {
				e.confirm(e.record.Planned, stored.ETag, stored.VersionID)
			}
			return err
		}
		if err := p.compare(ctx, e); err != nil {
			return err
		}
		if e.action == unchanged {
			return p.finishUnchanged(ctx, e, planned)
		} else if !e.action.writes() {
			if !e.stopsPush() {
				e.action, e.reason = Conflict, "changed in the bucket during the push"
			}
			return nil
		}
	}
	return err
}

// finishUnchanged ends a write that is no longer needed. Either the bucket has the planned result, or
// the write was to take back an earlier push, and somebody else has replaced that push's object first.
func (p *pusher) finishUnchanged(ctx context.Context, e *entry, planned Action) (err error) {
	e.done = !e.exists && e.object == nil
	if e.exists && e.object != nil {
		e.done, err = p.bucket.hasContent(ctx, e.key, e.object, e.digest.etag)
	}
	e.action = planned
	if !e.done {
		e.action, e.reason = Conflict, "changed in the bucket during the push"
	}
	return err
}

// forEach calls do for several entries at once, and counts the finished calls. It stops at the first error.
func forEach(ctx context.Context, entries []*entry, finished *atomic.Int64, do func(context.Context, *entry) error) error {
	group, groupCtx := errgroup.WithContext(ctx)
	group.SetLimit(parallelFiles)
	for _, e := range entries {
		if groupCtx.Err() != nil {
			break
		}
		group.Go(func() error {
			if err := do(groupCtx, e); err != nil {
				return errs.E("", errs.Other, fmt.Sprintf("%q", "/"+e.path), err)
			}
			finished.Add(1)
			return nil
		})
	}
	return cmp.Or(group.Wait(), ctx.Err())
}
