package filerestore

import (
	"context"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// No lock keeps a program from opening a file. So the files to be replaced are checked three
// times: all before the first change, each just before its rename, and all at the end, which
// finds a program that came between the check and the rename.

func (it item) replacing(old *meta.Attr) meta.ReplacedFile {
	return meta.ReplacedFile{Ino: old.Ino, Path: meta.RawPath(it.path)}
}

func (j *Job) checkUnused(ctx context.Context, files ...meta.ReplacedFile) error {
	if j.CheckUnused == nil || len(files) == 0 {
		return nil
	}
	return j.CheckUnused(ctx, files)
}

// checkReplaced is the last check.
func (j *Job) checkReplaced(ctx context.Context) error {
	err := j.checkUnused(ctx, j.replaced...)
	if errs.Is(err, errs.Busy) {
		return errs.E("", errs.Other, "the files are restored, but programs opened some of the old ones meanwhile", err).
			WithHint("stop those programs, and repeat the command")
	}
	return err
}
