package transfer

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/internal/gitrepo"
	"agentdrive/metaserver/meta"
)

// branchCheck finds the git repositories that a Job would change, and compares their branches before and after the copy.
type branchCheck struct {
	*Job
	to      Filesystem // not that of a dry run
	targets []target
}

// target is a source with the absolute path of its copy.
type target struct {
	origin
	dst string
}

// checkBranches refuses a copy that would take a commit off a branch. dst is the real name of Dst.
func (j *Job) checkBranches(ctx context.Context, origins []origin, dst string, dstIsDir bool) error {
	if !j.KeepCommits {
		return nil
	}
	c := &branchCheck{Job: j, to: j.To}
	if dry, ok := j.To.(dryRun); ok {
		c.to = dry.real
	}
	dst, _, err := c.to.absolute(dst)
	if err != nil {
		return err
	}
	for _, o := range origins {
		t := target{o, dst}
		if len(j.Sources) > 1 || dstIsDir || meansInside(j.Dst) {
			t.dst = path.Join(dst, o.as)
		}
		c.targets = append(c.targets, t)
	}
	for _, t := range c.targets {
		if err := c.checkTarget(ctx, t); err != nil {
			return err
		}
	}
	return nil
}

func (c *branchCheck) checkTarget(ctx context.Context, t target) error {
	for at := t.dst; at != "/"; at = path.Dir(at) { // the copy may be a part of a git directory
		if slices.Contains([]string{"HEAD", "packed-refs", "refs", "reftable", "worktrees"}, path.Base(at)) {
			if _, err := c.checkGitDir(ctx, path.Dir(at)); err != nil {
				return err
			}
		}
	}
	if !t.isDir() || !has(ctx, c.to, t.dst) {
		return nil
	}
	git, err := c.gitSidesAt(ctx, t.path, t.dst)
	if err != nil {
		return err
	}
	return c.search(ctx, t, ".", git, nil)
}

// has leaves errors for the copy to report.
func has(ctx context.Context, fs Filesystem, name string) bool {
	_, _, err := fs.locate(ctx, name)
	return !isMissing(err) && !errs.Is(err, errs.Access)
}

// search checks the repositories at and below a directory of a target. Only a copy that deletes can reach those that the source lacks.
// above has the directories on the way, to which a followed link can lead back.
func (c *branchCheck) search(ctx context.Context, t target, dir string, git gitSides, above []fileID) error {
	src, dst := path.Join(t.path, dir), path.Join(t.dst, dir)
	fs, listed := c.source(), src
	if c.Delete {
		fs, listed = c.to, dst
	} else if _, isCheap := fs.(Local); !isCheap && !has(ctx, c.to, dst) {
		return nil
	}
	entries, err := listKinds(ctx, fs, listed)
	if isMissing(err) || errs.Is(err, errs.Access) || len(dir) > meta.MaxPath {
		return nil
	} else if err != nil {
		return err
	}
	if slices.ContainsFunc(entries, func(e entry) bool { return e.name == "HEAD" || e.name == "refs" || e.name == "packed-refs" }) {
		if isGitDir, err := c.checkGitDir(ctx, dst); err != nil {
			return err
		} else if isGitDir {
			entries = slices.DeleteFunc(entries, func(e entry) bool { return e.name != "modules" && e.name != "worktrees" })
		}
	}
	for _, e := range entries {
		switch {
		case !e.isDir() || c.Exclude.match(path.Join(t.as, dir, e.name), e) || git.src.ignores(e):
			continue
		case git.dst.ignores(e) && !has(ctx, c.source(), path.Join(src, e.name)):
			continue
		case e.id != fileID{} && slices.Contains(above, e.id):
			continue
		}
		below, _ := git.enter(ctx, e.name) // the copy reports the error
		if err := c.search(ctx, t, path.Join(dir, e.name), below, append(above, e.id)); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// listKinds lists a directory with at least the names, and which entries are directories.
func listKinds(ctx context.Context, fs Filesystem, dir string) (entries []entry, _ error) {
	if _, isLocal := fs.(Local); isLocal { // needs no system call for each file
		found, err := os.ReadDir(dir)
		for _, e := range found {
			entries = append(entries, entry{name: e.Name()})
			if e.IsDir() {
				entries[len(entries)-1].mode = meta.ModeDir
			}
		}
		return entries, pathError(dir, err)
	}
	d, err := fs.openDir(ctx, dir)
	if err != nil {
		return nil, err
	}
	defer d.close()
	return d.list(ctx)
}

// checkGitDir checks a directory of the destination if it is a git directory.
func (c *branchCheck) checkGitDir(ctx context.Context, dir string) (isGitDir bool, _ error) {
	if !has(ctx, c.to, path.Join(dir, "HEAD")) || !has(ctx, c.to, path.Join(dir, "objects")) {
		return false, nil
	}
	loss, err := gitrepo.LostCommit(ctx, gitFS{c.to}, afterCopy{c}, dir)
	switch {
	case errs.Is(err, errs.Invalid), errs.Is(err, errs.Access):
		return true, errs.E("", errs.Exist, fmt.Sprintf("cannot check that the copy keeps the commits in %q", dir), err).WithHint("to copy all the same, add --force")
	case err != nil || loss == "":
		return true, err
	}
	return true, errs.E("", errs.Exist, fmt.Sprintf("the copy would %s in %q, so nothing was copied", loss, dir), nil).
		WithHint("get a drive's commits with `agentdrive drive branch DRIVE` and merge them, or add --force to replace the branch")
}

// afterCopy shows the destination as the copy would leave it. Its listings also have the files that would be deleted.
type afterCopy struct{ *branchCheck }

// sourceOf returns the path that a target copies to name, unless name is outside the target or excluded.
func (c afterCopy) sourceOf(t target, name string, mode uint32) (string, bool) {
	rest, isBelow := strings.CutPrefix(name+"/", strings.TrimSuffix(t.dst, "/")+"/")
	if !isBelow || rest != "" && !t.isDir() {
		return "", false
	}
	for at := path.Clean(rest); at != "."; at, mode = path.Dir(at), meta.ModeDir {
		if c.Exclude.match(path.Join(t.as, at), entry{mode: mode}) {
			return "", false
		}
	}
	return path.Join(t.path, rest), true
}

func (c afterCopy) Open(ctx context.Context, name string) (gitrepo.File, error) {
	for _, t := range c.targets {
		if src, ok := c.sourceOf(t, name, meta.ModeRegular); ok {
			if f, err := (gitFS{c.source()}).Open(ctx, src); !isMissing(err) || c.Delete {
				return f, err
			}
		}
	}
	return gitFS{c.to}.Open(ctx, name)
}

func (c afterCopy) List(ctx context.Context, dir string) (gitrepo.Entry, []gitrepo.Entry, error) {
	own, entries, err := gitFS{c.to}.List(ctx, dir)
	for _, t := range c.targets {
		if path.Dir(t.dst) == dir {
			e := t.forGit()
			e.Name = path.Base(t.dst)
			entries = append(entries, e)
		} else if src, ok := c.sourceOf(t, dir, meta.ModeDir); ok {
			_, added, srcErr := gitFS{c.source()}.List(ctx, src)
			if srcErr != nil && !isMissing(srcErr) {
				return own, nil, srcErr
			}
			entries = append(entries, added...)
		}
	}
	if len(entries) > 0 && isMissing(err) {
		err = nil
	}
	slices.SortFunc(entries, func(a, b gitrepo.Entry) int {
		return cmp.Or(strings.Compare(a.Name, b.Name), cmp.Compare(a.Mode, b.Mode))
	})
	return own, slices.CompactFunc(entries, func(a, b gitrepo.Entry) bool { return a.Name == b.Name && a.Mode&meta.ModeType == b.Mode&meta.ModeType }), err
}
