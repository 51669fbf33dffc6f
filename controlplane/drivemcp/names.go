package drivemcp

import (
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

type moveArgs struct {
	From      string `json:"from"`
	To        string `json:"to" jsonschema:"The whole new path"`
	Overwrite bool   `json:"overwrite,omitempty" jsonschema:"Replace a file at the new path"`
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

func (f *files) move(in moveArgs) (out changed, _ error) {
	from, err := f.placeOf(in.From, false)
	if err != nil {
		return out, err
	}
	source, err := f.at(from)
	if err != nil {
		return out, err
	}
	if out.Path, err = cleanPath(in.To); err != nil {
		return out, err
	} else if strings.HasPrefix(out.Path+"/", from.path+"/") {
		return out, invalid("%.300q cannot be moved onto or into itself", from.path)
	} else if strings.HasSuffix(in.To, "/") && !source.IsDir() {
		return out, invalid("to must be the whole new path, with the file's name")
	}
	to, err := f.placeOf(out.Path, true)
	if err != nil {
		return out, err
	}
	op := &meta.Rename{OldParent: from.dir.Ino, OldName: from.name(), NewParent: to.dir.Ino, NewName: to.name(), Flags: meta.RenameNoReplace}
	if in.Overwrite {
		op.Flags = 0
		if old, err := f.at(to); err == nil && old.Ino == source.Ino { // a rename would succeed and do nothing
			return out, invalid("both paths are hard links to one file; delete one instead")
		}
	}
	switch err = f.Do(f.ctx, op); errs.KindOf(err) {
	case errs.Exist, errs.IsDir, errs.NotDir, errs.NotEmpty:
		err = invalid("%.300q already exists; give the whole new path, or set overwrite to replace a file with a file", to.path)
	}
	return out, err
}

func (f *files) delete(in deleteArgs) (changed, error) {
	p, err := f.placeOf(in.Path, false)
	if err != nil {
		return changed{}, err
	}
	if in.Version != "" {
		return changed{p.path}, f.untilUnchanged(func() error { return f.deleteVersion(p.path, in.Version) })
	}
	switch a, lookupErr := f.at(p); {
	case lookupErr != nil:
		err = lookupErr
	case !a.IsDir():
		err = f.Do(f.ctx, &meta.Unlink{Parent: p.dir.Ino, Name: p.name()})
	case in.Recursive:
		if err = f.RemoveTree(f.ctx, a.Ino, p.dir.Ino, p.name()); errs.Is(err, errs.NotEmpty) {
			err = invalid("%.300q is only partly deleted, because others are adding files to it; stop them and try again", p.path)
		}
	default:
		if err = f.Do(f.ctx, &meta.Rmdir{Parent: p.dir.Ino, Name: p.name()}); errs.Is(err, errs.NotEmpty) {
			err = invalid("the directory %.300q is not empty; set recursive to delete its contents too", p.path)
		}
	}
	return changed{p.path}, err
}

func (f *files) deleteVersion(name, version string) error {
	p, err := f.placeOf(name, false)
	if err != nil {
		return err
	}
	a, err := f.fileAt(p, version)
	if err != nil {
		return err
	}
	return overtaken(f.whileLocked(a, &meta.Unlink{Parent: p.dir.Ino, Name: p.name(), If: meta.IfUnchanged(a)}))
}
