// Package mirror makes a drive show the objects of a user's bucket, for `drive import` and `drive refresh`.
//
// Both compare the bucket's listing with the drive's, and send only the differences. What a killed command
// has stored stays in that drive, so repeating the command continues its work.
//
// This package is not a supported API.
package mirror

import (
	"context"
	"fmt"
	"iter"
	"math/rand/v2"

	"golang.org/x/sync/errgroup"

	"agentdrive/internal/bucket"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// Job is an import or a refresh. All exported fields are required, and the functions are called one at a time.
type Job struct {
	Client *metaclient.Client
	Drive  string
	Access Access

	OnWarning func(text string)
	OnListed  func(objects uint64)     // whenever the job advances, with the number of objects so far
	OnLeftOut func(key, reason string) // for each object that the drive cannot show
	OnRetry   func(error)              // for each failure after which the listing continues
	// Follow runs a merge of fork, which may take long.
	Follow func(fork string, merge func() error) error

	run uint64 // see meta.SourceCall
}

// Result describes a finished job.
type Result struct {
	Location   string
	Versioning bucket.Versioning
	Counts
	// Stored counts the changes of files and directories that this job has sent, without those of an interrupted job before it.
	Stored uint64
}

// Import creates the drive as a mirror of location, which is from s3.CleanLocation. It continues an unfinished import of that location.
func (j *Job) Import(ctx context.Context, location string) (r Result, err error) {
	r.Location, j.run = location, rand.Uint64()|1
	source := &meta.DriveSource{Location: location}
	if reply, err := j.Client.Source(ctx, j.Drive, false); err != nil && !errs.Is(err, errs.NotExist) {
		return r, err
	} else if old := reply.Source; old != nil && old.Role == meta.SourceImporting && old.Location == location {
		source = old
	}
	lister, versioning, err := j.connect(ctx, source)
	if err != nil {
		return r, err
	}
	r.Versioning = versioning
	if err := j.beginImport(ctx, location); err != nil {
		return r, err
	}
	if err := j.recordService(ctx, source, lister); err != nil {
		return r, err
	}
	if err := j.fill(ctx, j.Drive, lister, &r); err != nil {
		return r, err
	}
	return r, j.Client.FinishImport(ctx, j.Drive, r.Versioning == bucket.VersionsKept, j.run)
}

// beginImport also accepts an empty drive, which is what a kill right after its creation leaves.
func (j *Job) beginImport(ctx context.Context, location string) error {
	_, err := j.Client.CreateDrive(ctx, j.Drive)
	if err == nil {
		if err = j.Client.BeginImport(ctx, j.Drive, location, j.run); errs.Is(err, errs.Version) {
			_ = deleteDrive(ctx, j.Client, j.Drive) // the refusal matters more than an empty drive
		}
		return err
	}
	if !errs.Is(err, errs.Exist) {
		return err
	}
	reply, err := j.Client.Source(ctx, j.Drive, false)
	if err != nil {
		return err
	}
	exists := errs.E("", errs.Exist, fmt.Sprintf("drive %s already exists", j.Drive), nil).WithHint("choose another name")
	switch source := reply.Source; {
	case source == nil:
		if err = j.Client.BeginImport(ctx, j.Drive, location, j.run); errs.Is(err, errs.Exist) {
			return exists
		}
		return err
	case source.Role == meta.SourceImporting && source.Location == location:
		return j.Client.BeginImport(ctx, j.Drive, location, j.run)
	case source.Role == meta.SourceImporting:
		return j.unfinished(source)
	case source.Role == meta.SourceMirror && source.Location == location && !source.Detached:
		return exists.WithHint("take the bucket's changes with: agentdrive drive refresh " + j.Drive)
	}
	return exists
}

func (j *Job) unfinished(source *meta.DriveSource) error {
	return errs.E("", errs.Busy, fmt.Sprintf("the import of %s into drive %s has not finished", source.Location, j.Drive), nil).
		WithHint("repeat that `agentdrive drive import`, or delete the drive")
}

// Refresh brings the bucket's changes into a mirror. It collects them in a fork and merges that fork, so mounts see all changes at once.
func (j *Job) Refresh(ctx context.Context) (r Result, err error) {
	source, err := j.mirrorSource(ctx)
	if err != nil {
		return r, err
	}
	r.Location, j.run = source.Location, rand.Uint64()|1
	lister, versioning, err := j.connect(ctx, source)
	if err != nil {
		return r, err
	}
	r.Versioning = versioning
	if versioning == bucket.VersionsDenied && source.Versioned {
		r.Versioning = bucket.VersionsKept // weaker credentials must not untie the files from their versions
	}
	if err := j.recordService(ctx, source, lister); err != nil {
		return r, err
	}
	staging, resumed, err := j.openStagingFork(ctx, r.Location)
	if err != nil {
		return r, err
	}
	if err := j.refreshThrough(ctx, staging, resumed, lister, &r); err != nil {
		// The fork stays if it may have changes, or if another refresh has taken it over.
		if err = j.explainTakeover(ctx, staging, err); !resumed && r.Stored == 0 && !errs.Is(err, errs.Busy) {
			j.discard(ctx, staging)
		}
		return r, err
	}
	j.discard(ctx, staging)
	return r, j.Client.FinishImport(ctx, j.Drive, r.Versioning == bucket.VersionsKept, j.run)
}

func (j *Job) refreshThrough(ctx context.Context, staging string, resumed bool, lister *bucket.Lister, r *Result) error {
	if err := j.fill(ctx, staging, lister, r); err != nil {
		return err
	}
	if err := j.Client.FinishImport(ctx, staging, false, j.run); err != nil || !resumed && r.Stored == 0 {
		return err
	}
	if resumed {
		if err := j.countStaged(ctx, staging, &r.Counts); err != nil {
			return err
		}
	}
	return j.Follow(staging, func() error {
		// Programs that have a replaced file open keep reading the old object, so they are no reason to wait.
		_, err := j.Client.MergeWith(ctx, staging, meta.MergeCall{Prefer: meta.MergeTheirs, Force: true, Options: &meta.MergeOptions{WholeFiles: true}})
		return err
	})
}

func (j *Job) mirrorSource(ctx context.Context) (*meta.DriveSource, error) {
	reply, err := j.Client.Source(ctx, j.Drive, false)
	switch source := reply.Source; {
	case err != nil:
		return nil, err
	case source == nil:
		return nil, errs.E("", errs.Invalid, fmt.Sprintf("drive %s was not imported from a bucket", j.Drive), nil).
			WithHint("see `agentdrive drive import --help`")
	case source.Detached:
		return nil, errs.E("", errs.Invalid, fmt.Sprintf("drive %s was detached from %s", j.Drive, source.Location), nil).
			WithHint("import the bucket again, under another name")
	case source.Copying:
		return nil, errs.E("", errs.Busy, fmt.Sprintf("drive %s is being detached", j.Drive), nil).
			WithHint("to keep its bucket, run: agentdrive drive detach --cancel " + j.Drive)
	case source.Role == meta.SourceImporting:
		return nil, j.unfinished(source)
	case source.Role != meta.SourceMirror:
		return nil, errs.E("", errs.Invalid, fmt.Sprintf("drive %s is a fork", j.Drive), nil).
			WithHint("refresh the imported drive, and then run: agentdrive drive update " + j.Drive)
	}
	return reply.Source, nil
}

// fill makes drive match the bucket, and sets r.Counts and r.Stored. The servers store one batch of changes while the next is compared.
func (j *Job) fill(ctx context.Context, drive string, lister *bucket.Lister, r *Result) error {
	group, ctx := errgroup.WithContext(ctx)
	changes := make(chan meta.ObjectChange, meta.MaxObjectsPerCall)
	c := comparison{leaveOut: j.OnLeftOut, change: func(change meta.ObjectChange) error {
		r.Stored++
		select {
		case changes <- change:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}}
	group.Go(func() error { return j.store(ctx, drive, changes) })
	group.Go(func() error {
		defer close(changes)
		_, prefix := bucket.Split(r.Location)
		objects := j.list(ctx, lister, r.Versioning == bucket.VersionsKept)
		return c.run(entriesOf(objects, prefix, j.OnLeftOut), j.Client.ListObjects(ctx, drive))
	})
	err := group.Wait()
	r.Counts = c.Counts
	return err
}

func (j *Job) list(ctx context.Context, lister *bucket.Lister, versioned bool) iter.Seq2[bucket.Listed, error] {
	lister.OnRetry = j.OnRetry
	return func(yield func(bucket.Listed, error) bool) {
		var listed uint64
		lister.OnListed = func(objects uint64) {
			listed = objects
			j.OnListed(listed)
		}
		for object, err := range lister.List(ctx, versioned) {
			if err == nil {
				j.OnListed(listed)
			}
			// Reading by version needs a permission of its own, and gains nothing if the bucket keeps no versions.
			if !versioned && object.Version == bucket.NullVersion {
				object.Version = ""
			}
			if !yield(object, err) {
				return
			}
		}
	}
}

func (j *Job) store(ctx context.Context, drive string, changes <-chan meta.ObjectChange) error {
	var batch []meta.ObjectChange
	for change := range changes {
		if batch = append(batch, change); len(batch) == meta.MaxObjectsPerCall {
			if err := j.Client.PutObjects(ctx, drive, batch, j.run); err != nil {
				return err
			}
			batch = batch[:0]
		}
	}
	return j.Client.PutObjects(ctx, drive, batch, j.run)
}
