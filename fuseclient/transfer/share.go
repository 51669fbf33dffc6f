package transfer

import (
	"context"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// needsNoRoom reports whether a file is small, new and likely to be shared. Its copy then only waits
// for the servers, and needs neither buffers nor quota for two versions.
func (j *Job) needsNoRoom(f fileCopy) bool {
	return f.old == nil && f.size <= largeFile && j.Shared.Load() > 0 && !j.cannotShare.Load()
}

// shareWith gives an empty file the blocks of c. If that is impossible, it returns false and leaves the file empty.
func (c *content) shareWith(ctx context.Context, to driveFile) (bool, error) {
	from, onDrive := c.from.(driveFile)
	if !onDrive || c.size == 0 || c.resumeAt > 0 || c.cannotShare.Load() {
		return false, nil
	}
	var done meta.AttrResult
	for done.Off < c.size {
		step, err := to.file.CloneFrom(ctx, from.file, done.Off, c.size-done.Off)
		switch {
		case errs.Is(err, errs.Unsupported):
			c.cannotShare.Store(true)
			c.progress.Done.Add(-int64(done.Off))
			return false, to.held.Do(ctx, &meta.SetAttr{Ino: to.file.Ino(), Set: meta.SetSize})
		case err != nil:
			return false, err
		case step.Off == done.Off:
			return false, errChanged
		}
		c.progress.Done.Add(int64(step.Off - done.Off))
		done = *step
	}
	now, err := from.stat(ctx)
	if err != nil {
		return false, err
	}
	// As in copyTo, the source may grow, but the bytes that were copied must not change.
	if now.size < c.size || !now.isUnchanged(c.entry) && !equalContents(ctx, c, &content{entry: c.entry, from: to}) {
		return false, errChanged
	}
	c.progress.Bytes.Add(int64(done.Attr.Bytes))
	c.progress.Shared.Add(int64(done.Attr.Bytes))
	return true, nil
}

// nextUnshared returns the first part of a range in which two files are not known to have the same blocks.
func nextUnshared(ctx context.Context, a, b source, off, limit uint64) (start, end uint64, err error) {
	first, firstOnDrive := a.(driveFile)
	second, secondOnDrive := b.(driveFile)
	if !firstOnDrive || !secondOnDrive {
		return off, limit, nil
	}
	if start, err = first.file.FindShared(ctx, second.file, off, limit, false); err != nil {
		return 0, 0, err
	}
	end, err = first.file.FindShared(ctx, second.file, start, limit, true)
	return start, end, err
}
