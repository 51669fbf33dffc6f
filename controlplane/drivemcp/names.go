package drivemcp

import (
	"cmp"
	"strings"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
)

type moveArgs struct {
	From      string `json:"from"`
	To        string `json:"to" jsonschema:"The whole new path"`
	Overwrite bool   `json:"overwrite,omitempty" jsonschema:"Replace a file at the new path"`
	Force     bool   `json:"force,omitempty" jsonschema:"Also replace a file that a program has open for writing"`
	inFork
}

type deleteArgs struct {
	Path      string `json:"path"`
	Recursive bool   `json:"recursive,omitempty" jsonschema:"Also delete the contents of a directory, which is not atomic"`
	Version   string `json:"version,omitempty" jsonschema:"Delete a file only if it still has this version"`
	inFork
}

type changed struct {
	Path string `json:"path"`
}

func (f *files) move(in moveArgs) (changed, error) {
	from, fromErr := pathfs.Clean(in.From)
	to, err := pathfs.Clean(in.To)
	if err := cmp.Or(fromErr, err); err != nil {
		return changed{}, err
	}
	if _, source, err := f.Find(f.ctx, from); err != nil {
		return changed{}, err
	} else if strings.HasSuffix(in.To, "/") && !source.IsDir() {
		return changed{}, errs.Invalidf("to must be the whole new path, with the file's name")
	}
	if p, old, err := f.Find(f.ctx, to); err == nil && in.Overwrite && old.IsRegular() { // Rename reports the errors
		if err := f.checkUnused(pathfs.Match{Place: p, File: old}, in.Force); err != nil {
			return changed{}, err
		}
	}
	switch err = f.Rename(f.ctx, from, to, pathfs.Existing(in.Overwrite)); errs.KindOf(err) {
	case errs.Exist, errs.IsDir, errs.NotEmpty:
		err = errs.Invalidf("%.300q already exists; give the whole new path, or set overwrite to replace a file with a file", to)
	}
	return changed{to}, err
}

func (f *files) delete(in deleteArgs) (changed, error) {
	name, err := pathfs.Clean(in.Path)
	if err != nil {
		return changed{}, err
	}
	p, a, err := f.Find(f.ctx, name)
	if err == nil && in.Version != "" {
		return changed{name}, f.untilUnchanged(func() error {
			m, err := f.fileAt(name, in.Version)
			if err != nil {
				return err
			} else if pathfs.IsLink(a) { // the version is that of the target, which stays
				return f.Unlink(f.ctx, p)
			}
			return f.RemoveIf(f.ctx, m, nil)
		})
	}
	switch {
	case err != nil:
	case in.Recursive:
		if err = f.RemoveAll(f.ctx, p, a); errs.Is(err, errs.NotEmpty) {
			err = errs.Invalidf("%.300q is only partly deleted, because others are adding files to it; stop them and try again", name)
		}
	default:
		if err = f.Remove(f.ctx, p, a.Mode); errs.Is(err, errs.NotEmpty) {
			err = errs.Invalidf("the directory %.300q is not empty; set recursive to delete its contents too", name)
		}
	}
	return changed{name}, err
}
