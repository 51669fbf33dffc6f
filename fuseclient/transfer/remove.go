package transfer

import (
	"context"
	"fmt"
	"path"
	"slices"

	"agentdrive/internal/errs"
)

var (
	errIsSource   = errs.E("", errs.Invalid, "this is the source, on the same drive or seen through a mount; nothing in it is deleted", nil)
	errMountPoint = errs.E("", errs.Busy, "this is a mount point; nothing in it is deleted", nil).WithHint("unmount it, or leave it out with --exclude")
)

// remover deletes trees. It follows no symbolic link and enters no mount.
type remover struct {
	*Reporter
	exclude Patterns
	git     gitSides // of the directory that is being cleared
	sources landmarks
	keeps   func(name string, entries []entry) bool // spares a whole directory; optional
}

// remove reports whether e is gone. A directory stays if something in it does.
func (r remover) remove(ctx context.Context, dir directory, name string, e entry) bool {
	if ctx.Err() != nil || r.exclude.match(name, e) || r.git.protects(e) {
		return false
	}
	var err error
	empty := true
	switch {
	case r.sources.has(ctx, dir, e):
		err = errIsSource
	case e.mountPoint:
		err = errMountPoint
	case e.isDir():
		empty, err = r.clear(ctx, dir, name, e)
	}
	if err == nil && empty {
		if err = dir.remove(ctx, e); err == nil {
			r.changed(Delete, name, e)
			return true
		}
	}
	if errs.Is(err, errs.NotExist) { // somebody else was faster
		return true
	}
	r.report(ctx, name, err)
	return false
}

func (r remover) clear(ctx context.Context, parent directory, name string, e entry) (empty bool, err error) {
	if r.git, err = r.git.enter(ctx, e.name); err != nil {
		return false, err
	}
	if err := parent.prepareDir(ctx, e, &e); err != nil {
		return false, err
	}
	dir, err := parent.enter(ctx, e.name)
	if err != nil {
		return false, err
	}
	defer dir.close()
	entries, err := dir.list(ctx)
	if err != nil {
		return false, err
	}
	if r.keeps != nil && r.keeps(name, entries) {
		return false, dir.finish(ctx, &e)
	}
	left := slices.DeleteFunc(entries, func(e entry) bool { return r.remove(ctx, dir, path.Join(name, e.name), e) })
	if len(left) > 0 {
		return false, dir.finish(ctx, &e)
	}
	return true, nil
}

// Removal deletes paths of a drive.
type Removal struct {
	Paths                            []string
	Recursive, IgnoreMissing, DryRun bool
	Reporter
}

// Run checks all paths before it deletes any, and returns nil once they are durably gone.
func (r *Removal) Run(ctx context.Context, d Drive) error {
	found := map[string]entry{}
	for _, given := range r.Paths {
		name, e, err := d.locateBelowRoot(ctx, given)
		switch {
		case r.IgnoreMissing && errs.Is(err, errs.NotExist):
		case err != nil:
			return err
		case e.isDir() && !r.Recursive:
			return errs.E("", errs.Usage, fmt.Sprintf("%q is a directory", given), nil).WithHint("delete it and its contents with -r")
		default:
			found[name] = e
		}
	}
	var fs Filesystem = d
	if r.DryRun {
		fs = dryRun{d}
	}
	err := r.run(ctx, fs, fs, "/", func(ctx context.Context) error {
		for _, name := range outermost(found) {
			dir, err := fs.openDir(ctx, path.Dir(name))
			if err != nil {
				return err
			}
			remover{Reporter: &r.Reporter}.remove(ctx, dir, name, found[name])
			dir.close()
		}
		return nil
	})
	if err != nil && d.Client.Over() {
		return d.broken()
	}
	return err
}

// outermost returns the paths that are not inside another, in order.
func outermost(found map[string]entry) (names []string) {
	for name := range found {
		dir := path.Dir(name)
		for dir != path.Dir(dir) && !found[dir].isDir() {
			dir = path.Dir(dir)
		}
		if !found[dir].isDir() {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// locateBelowRoot finds a path that is to lose its name.
func (d Drive) locateBelowRoot(ctx context.Context, name string) (string, entry, error) {
	if path.Clean(name) == path.Clean("/"+d.Subtree) {
		return "", entry{}, errs.E("", errs.Refused, fmt.Sprintf("%q is the root, which cannot be deleted or moved", name), nil).WithHint("name its entries")
	}
	return d.locate(ctx, name)
}
