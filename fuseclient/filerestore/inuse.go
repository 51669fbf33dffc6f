package filerestore

import (
	"context"
	"fmt"
	"path"
	"strings"

	"agentdrive/fuseclient/pathfs"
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

// checkJournals refuses to restore a SQLite database beside a journal of another version of it,
// which the next program to open it would apply.
func (j *Job) checkJournals(ctx context.Context, s *pathfs.Tree, it item) error {
	if it.kind() != meta.ModeRegular {
		return nil
	}
	for _, suffix := range []string{"-wal", "-journal"} {
		journal, err := s.Lookup(ctx, it.dir.Ino, it.name()+suffix)
		if errs.Is(err, errs.NotExist) || errs.Is(err, errs.NameTooLong) || err == nil && (!journal.IsRegular() || journal.Size == 0) {
			continue
		} else if err != nil {
			return err
		}
		if _, err := j.From.Resolve(path.Join(j.Src, strings.TrimPrefix(it.path, j.Dst)) + suffix); err != nil || it.path == j.Dst {
			return errs.E("", errs.Exist, fmt.Sprintf("%q is not restored, and would damage the restored %q", it.path+suffix, it.name()), nil).
				WithHint("stop the program that uses the database, and move that file away; or restore elsewhere with --to")
		}
	}
	return nil
}
