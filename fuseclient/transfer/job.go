package transfer

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"sync/atomic"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/datadir"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Sides says how the source and the destination of a copy are related.
type Sides int

// The relations.
const (
	// LocalAndDrive: a mount may show one side within the other. Landmarks find that out.
	LocalAndDrive Sides = iota
	// OneDrive: the paths of both sides can be compared too.
	OneDrive
	// TwoDrives share no file. Landmarks would mislead, since a fork has the inode numbers and times of its parent.
	TwoDrives
)

// Job is one copy.
type Job struct {
	From, To     Filesystem
	Sides        Sides
	Sources      []string
	Dst          string
	Recursive    bool
	Checksum     bool     // compare the contents of all files of equal size
	Delete       bool     // from the copied directories, what the source lacks
	DryRun       bool     // report the changes without making them
	Exclude      Patterns // neither copied nor deleted
	Gitignore    bool     // also exclude what git ignores
	GlobalIgnore string   // the text of git's core.excludesFile
	FollowLinks  bool     // copy the targets of symbolic links
	DataDirs     bool     // also copy and delete the data directories of Agent Drive
	KeepCommits  bool     // refuse to take a commit off a git branch
	CacheFile    string   // remembers which files are equal; optional
	// DeleteIgnored lets Delete remove what Gitignore leaves out, so that the copy is as if it were new.
	DeleteIgnored bool
	// Unchanged has the directories of a single source whose copies are known to be complete. They are not entered.
	Unchanged Outline
	Reporter

	surprises   surprises
	equal       equalCache
	unfinished  unfinished
	drives      [2]meta.DriveID // of the first Run
	cannotShare atomic.Bool     // the servers have refused to share blocks between the sides
	landmarks   landmarks       // the sources
	taken       map[string]bool // the files so far, if sources overlap in Dst
}

// origin is a source that the user named.
type origin struct {
	entry
	given, path string // as the user wrote it, and its real name
	as          string // its name in Dst, or "." if its contents go there
}

// meansInside reports whether a path ends in a slash, "." or "..".
func meansInside(name string) bool {
	_, last := path.Split(name)
	return last == "" || last == "." || last == ".."
}

// Run returns nil once everything is copied and durable. The contents of a single directory go
// into Dst. A file goes into Dst if that is a directory or ends in a slash. Several sources go
// into Dst under their names, except that a final slash stands for a directory's contents.
func (j *Job) Run(ctx context.Context) error {
	for i, side := range []Filesystem{j.From, j.To} {
		if d, ok := side.(Drive); ok {
			if j.drives[i] = cmp.Or(j.drives[i], d.Client.DriveID()); j.drives[i] != d.Client.DriveID() {
				return errs.E("", errs.Stale, "another drive has taken the name of the drive during the copy", nil).WithHint("repeat the command to use the new drive")
			}
		}
	}
	if !j.DataDirs && inLocalDataDir(j.To, j.Dst) {
		return errs.E("", errs.Usage, fmt.Sprintf("%q belongs to a data directory of Agent Drive, so nothing was copied", j.Dst), nil).
			WithHint("to write there all the same, add --include-data-dirs")
	}
	work := j.copySources
	d, ok := j.To.(Drive)
	if j.DryRun {
		j.To = dryRun{j.To}
	} else if ok {
		d.unfinished = &j.unfinished
		j.To = d
		work = func(ctx context.Context) error { return j.unfinished.track(ctx, d, j.copySources) }
	}
	err := j.run(ctx, j.From, j.To, j.Dst, work)
	_ = j.equal.save(j.CacheFile) // the home directory may be read-only
	return err
}

func (j *Job) copySources(ctx context.Context) error {
	j.landmarks, j.surprises = nil, surprises{}
	origins, err := j.origins(ctx, &j.surprises)
	if err != nil {
		return err
	}
	if overlap(origins) {
		j.taken = map[string]bool{}
	}
	if err := j.checkDelete(origins); err != nil {
		return err
	}
	for _, o := range origins {
		if j.Sides != TwoDrives {
			j.landmarks = append(j.landmarks, landmark{j.source(), o.path, o.id.inode})
		}
	}
	return j.copyAll(ctx, origins)
}

func (j *Job) source() Filesystem {
	if j.FollowLinks {
		return followLinks(j.From)
	}
	return j.From
}

// origins finds the sources that are not excluded.
func (j *Job) origins(ctx context.Context, found *surprises) (origins []origin, err error) {
	parents := map[string]*gitRules{}
	for _, given := range j.Sources {
		o := origin{given: given, as: path.Base(given)}
		if o.path, o.entry, err = j.source().locate(ctx, given); err != nil {
			return nil, err
		}
		if o.isDir() && (len(j.Sources) == 1 || meansInside(given)) {
			o.as = "."
		} else if j.Exclude.match(o.as, o.entry) {
			continue
		}
		dir := path.Dir(path.Clean(given))
		if o.as != "." && j.Gitignore {
			if parents[dir] == nil {
				if parents[dir], err = j.gitRulesAt(ctx, j.source(), dir); err != nil {
					return nil, err
				}
			}
			if parents[dir].ignores(o.entry) {
				found.ignored.add(given)
				continue
			}
		}
		if o.isDir() && !j.Recursive {
			return nil, errs.E("", errs.Usage, fmt.Sprintf("%q is a directory", given), nil).WithHint("copy its contents with -r")
		}
		if j.skipsSource(ctx, o) {
			found.dataDirs.add(given)
		} else {
			origins = append(origins, o)
		}
	}
	if first := found.dataDirs.first; first != "" && len(origins) == 0 {
		found.dataDirs = examples{} // the error replaces the warning
		return nil, errs.E("", errs.Usage, fmt.Sprintf("%q %s", first, datadir.LeftOut), nil).WithHint(dataDirHint)
	}
	return origins, nil
}

// overlap reports whether two sources can have files of the same path in Dst.
func overlap(origins []origin) bool {
	seen := map[string]bool{}
	for _, o := range origins {
		if seen[o.as] || o.as == "." && len(origins) > 1 {
			return true
		}
		seen[o.as] = true
	}
	return false
}

// checkDelete refuses a deletion that may reach further than the user thinks.
func (j *Job) checkDelete(origins []origin) error {
	switch {
	case !j.Delete:
	case !j.Recursive:
		return errs.E("", errs.Usage, "--delete needs -r", nil)
	case j.taken != nil:
		return errs.E("", errs.Usage, "with --delete, sources cannot share a directory of the destination", nil).
			WithHint("give sources of different names without a final slash, or copy them one by one")
	case len(origins) == 1 && origins[0].as == "." && !meansInside(origins[0].given) && meansInside(j.Dst):
		// rsync and cp(1) would work on a subdirectory of Dst.
		name := origins[0].given
		return errs.E("", errs.Usage, fmt.Sprintf("--delete would delete everything in %q that is not in %q", j.Dst, name), nil).
			WithHint(fmt.Sprintf("if you mean that, end the source with a slash; otherwise copy to %q", path.Join(j.Dst, path.Base(name))))
	}
	return nil
}

// admit checks that e can be copied to name. One source does not replace the file of another.
func (j *Job) admit(name string, e entry, old *entry) error {
	if j.taken != nil && !e.isDir() {
		if j.taken[name] {
			return errs.E("", errs.Exist, "an earlier source has a file of this name, which is kept", nil)
		}
		j.taken[name] = true
	}
	return checkKinds(e, old)
}

func (j *Job) copyAll(ctx context.Context, origins []origin) error {
	if len(origins) == 0 {
		return nil
	}
	var old *entry
	dst, found, err := j.To.locate(ctx, j.Dst)
	switch {
	case errs.Is(err, errs.NotExist):
		dst = j.Dst
	case err != nil:
		return err
	case found.kind() == meta.ModeSymlink:
		return pathfs.LinkError(j.Dst, found.target)
	default:
		old = &found
	}
	if err := j.checkBranches(ctx, origins, dst, found.isDir()); err != nil {
		return err
	}
	switch o := origins[0]; {
	case len(j.Sources) > 1:
		return j.copySeveral(ctx, origins, dst, old)
	case o.isDir():
		return j.copyTree(ctx, o, dst, old)
	case found.isDir() || meansInside(j.Dst):
		return j.copySingle(ctx, o, path.Join(dst, o.as))
	case o.kind() == meta.ModeSymlink:
		return j.copySingle(ctx, o, j.Dst)
	default:
		return j.copySingle(ctx, o, dst)
	}
}

func (j *Job) copySeveral(ctx context.Context, origins []origin, dst string, old *entry) error {
	if old != nil && !old.isDir() {
		return errs.E("", errs.NotDir, fmt.Sprintf("%q is not a directory, which several sources need", j.Dst), nil)
	}
	if err := j.To.mkdirAll(ctx, dst, 0o755); err != nil {
		return err
	}
	dir, err := j.To.openDir(ctx, dst)
	if err != nil {
		return err
	}
	defer dir.close()
	similar := similarNames{}
	for _, o := range origins {
		to := path.Join(dst, o.as)
		similar.add(o.as)
		if similar.hasTwin(o.as) {
			if err := checkDistinct(ctx, dir, o.as); err != nil {
				j.report(ctx, o.as, err)
				continue
			}
		}
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case !o.isDir():
			err = j.copySingle(ctx, o, to)
		case o.as == ".":
			err = j.copyTree(ctx, o, to, &entry{mode: meta.ModeDir | 0o755}) // Dst exists by now
		default:
			// Unlike locate, this does not follow a link out of Dst.
			if old, err = statIfExists(ctx, dir, o.as); err == nil {
				err = j.copyTree(ctx, o, to, old)
			}
		}
		j.report(ctx, o.as, err)
	}
	return nil
}

func (j *Job) copySingle(ctx context.Context, from origin, dst string) error {
	if j.Sides == OneDrive && from.path == dst {
		return errs.E("", errs.Invalid, fmt.Sprintf("cannot copy %q onto itself", from.given), nil)
	}
	if err := j.To.mkdirAll(ctx, path.Dir(dst), 0o755); err != nil {
		return err
	}
	p, err := j.openPair(ctx, path.Dir(from.path), path.Dir(dst))
	if err != nil {
		return err
	}
	defer p.close()
	f := fileCopy{entry: from.entry, srcName: path.Base(from.path), named: true}
	f.name = path.Base(dst)
	if f.old, err = statIfExists(ctx, p.dst, f.name); err != nil {
		return err
	}
	changed := false
	if err = j.admit(f.name, f.entry, f.old); err == nil {
		changed, err = j.copyFile(ctx, p, f)
	}
	if err != nil {
		return errs.E("", errs.Other, fmt.Sprintf("%q to %q", from.given, dst), err)
	}
	j.count(changed, f.name, f.entry)
	return p.dst.finish(ctx, nil)
}

// Size returns what Done will reach. It leaves errors for Run to report.
func (j *Job) Size(ctx context.Context) (size int64) {
	origins, _ := j.origins(ctx, new(surprises))
	for _, o := range origins {
		if !o.isDir() {
			size += int64(o.size)
		} else if d, err := j.source().openDir(ctx, o.path); err == nil {
			git, _ := j.gitRulesAt(ctx, j.source(), o.path)
			size += j.treeSize(ctx, d, o.as, git)
		}
	}
	return size
}

func (j *Job) treeSize(ctx context.Context, d directory, dir string, git *gitRules) (size int64) {
	defer d.close()
	entries, _ := d.list(ctx)
	if j.skipsDataDir(entries) {
		return 0
	}
	for _, e := range entries {
		name := path.Join(dir, e.name)
		if j.Exclude.match(name, e) || git.ignores(e) || e.inDataDir && !j.DataDirs {
			continue
		}
		if !e.isDir() {
			size += int64(e.size)
		} else if sub, err := d.enter(ctx, e.name); err == nil {
			below, _ := git.enter(ctx, e.name)
			size += j.treeSize(ctx, sub, name, below)
		}
	}
	return size
}
