package push

import (
	"context"
	"maps"
	"path"
	"reflect"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/drivediff"
	"agentdrive/metaserver/meta"
)

// entry is a key whose object may have to change.
type entry struct {
	path string // without a leading slash; for a folder marker, with a final slash
	key  string

	// exists says that the fork has a regular file at the path, with this size.
	exists bool
	size   uint64
	// changed says that the file differs from the fork's base. Otherwise the file differs only from
	// the snapshot listedBy of an earlier push: the fork has taken back a change, or an update has brought one.
	changed  bool
	listedBy string
	// wasDeleted says that an earlier push may have deleted the object, because its snapshot lacks the file.
	wasDeleted bool
	// wasPushed says that the last complete push had the path in its present state.
	wasPushed bool
	base      meta.ObjectFile

	// The comparison sets the fields below.
	digest *digest // of the file
	object *object // nil if the bucket has none
	action Action
	reason string
	done   bool
}

func (e *entry) isFolderMarker() bool { return strings.HasSuffix(e.path, "/") }

func (p *pusher) entriesWith(actions ...Action) []*entry {
	return slices.DeleteFunc(slices.Clone(p.entries), func(e *entry) bool { return !slices.Contains(actions, e.action) })
}

// listChanges takes the snapshot, and finds the entries with their state at the fork's base.
func (p *pusher) listChanges(ctx context.Context) error {
	before, err := p.pendingUpdate(ctx)
	if err != nil {
		return err
	}
	if err := p.takeSnapshot(ctx); err != nil {
		return err
	}
	list := newChangeList()
	list.lastComplete = p.snapshots.lastComplete().Name
	// The filter's path is a mistake only if no version has it.
	missing := p.addChanges(ctx, list, meta.SnapshotInfo{})
	if missing != nil && !errs.Is(missing, errs.NotExist) {
		return missing
	}
	for _, earlier := range p.snapshots.earlier {
		if err := p.addChanges(ctx, list, earlier); err != nil && !errs.Is(err, errs.NotExist) {
			return err
		}
	}
	if missing != nil && (p.Filter.Path == "" || len(list.entries) == 0) {
		return missing
	}
	p.entries, p.skipped = list.finish()
	var paths []meta.RawPath
	for _, e := range p.entries {
		e.key = p.bucket.prefix + e.path
		e.wasPushed = list.lastComplete != "" && !list.changedSince[strings.TrimSuffix(e.path, "/")]
		paths = append(paths, meta.RawPath(strings.TrimSuffix(e.path, "/")))
	}
	bases, err := p.Meta.StatObjects(ctx, p.Fork, true, paths)
	if err != nil {
		return err
	}
	for i, base := range bases {
		p.entries[i].base = base
	}
	// After an update, the base is newer than the snapshot. The snapshot's old files would then look like changes, and replace newer objects.
	after, err := p.pendingUpdate(ctx)
	if err == nil && !reflect.DeepEqual(before, after) {
		return errs.E("", errs.Busy, "a refresh or an update ran while the push was starting", nil).WithHint("repeat the command")
	}
	return err
}

// addChanges adds the changes since the snapshot from, or since the fork's base if from is zero.
func (p *pusher) addChanges(ctx context.Context, list *changeList, from meta.SnapshotInfo) error {
	diff := drivediff.Diff{Meta: p.Meta, To: p.snapshots.currentVersion(), Call: p.Filter}
	diff.Call.WholeUnits = p.Filter.Path != ""
	if from.Name != "" {
		diff.From = p.snapshots.version(from)
	}
	for c, err := range diff.Changes(ctx) {
		if err != nil {
			return err
		}
		list.add(c, from)
		p.Progress.Paths.Add(1)
	}
	return nil
}

// pendingUpdate is a value that changes with each update of a fork.
type pendingUpdate struct {
	refreshed int64
	changes   []meta.PathChange // the first that an update would bring
}

func (p *pusher) pendingUpdate(ctx context.Context) (u pendingUpdate, _ error) {
	parent, err := p.Meta.Source(ctx, p.parent, false)
	if err != nil {
		return u, err
	}
	if parent.Source != nil {
		u.refreshed = parent.Source.Listed
	}
	page, err := drivediff.Diff{Meta: p.Meta, To: p.Fork, Parent: p.parent}.Page(ctx)
	u.changes = page.Changes
	return u, err
}

// changeList turns the changes of a file system into those of a bucket.
type changeList struct {
	entries map[string]*entry
	skipped []Change
	// newDirectories tells for each added directory whether it has an entry.
	newDirectories map[string]bool
	// changedSince has the paths whose content or type differs from the snapshot lastComplete.
	lastComplete string
	changedSince map[string]bool
}

func newChangeList() *changeList {
	return &changeList{entries: map[string]*entry{}, newDirectories: map[string]bool{}, changedSince: map[string]bool{}}
}

// add takes a change since the snapshot from, or since the fork's base if from is zero. The changes since the base must come first.
func (l *changeList) add(c meta.PathChange, from meta.SnapshotInfo) {
	name := strings.TrimPrefix(string(c.Path), "/")
	if c.Kind == meta.DiffRenamed {
		l.add(meta.PathChange{Kind: meta.DiffRemoved, Path: c.OldPath, Old: c.Old}, from)
		c.Old = meta.FileInfo{}
	}
	oldType, newType := c.Old.Mode&meta.ModeType, c.New.Mode&meta.ModeType
	if from.Name == "" {
		l.noteUnsupported(name, c)
	} else if from.Name == l.lastComplete && (oldType != newType || c.Written) {
		l.changedSince[name] = true
	}
	if oldType == meta.ModeDir && newType != meta.ModeDir && from.Name == "" {
		l.entries[name+"/"] = &entry{path: name + "/", changed: true}
	}
	written := newType == meta.ModeRegular && (oldType != meta.ModeRegular || c.Written)
	// The object of a file that became a link stays, because the fork still has something under its name.
	// An object that the fork itself has pushed counts as removed, or no later push would know of it.
	removed := oldType == meta.ModeRegular && newType != meta.ModeRegular && (newType == 0 || newType == meta.ModeDir || from.Name != "")
	if !written && !removed {
		return
	}
	e := l.entries[name]
	if e == nil {
		e = &entry{path: name, exists: written, changed: from.Name == "", listedBy: from.Name}
		l.entries[name] = e
	}
	if written {
		e.size = c.New.Size
		e.wasDeleted = e.wasDeleted || oldType != meta.ModeRegular && hadDeletions(from)
	}
}

// noteUnsupported records the parts of a change that S3 cannot hold.
func (l *changeList) noteUnsupported(name string, c meta.PathChange) {
	oldType, newType := c.Old.Mode&meta.ModeType, c.New.Mode&meta.ModeType
	if _, isNew := l.newDirectories[path.Dir(name)]; isNew && newType != 0 {
		l.newDirectories[path.Dir(name)] = true
	}
	const executable = 0o111
	switch {
	case newType == 0:
	case newType == meta.ModeDir && oldType != meta.ModeDir:
		l.newDirectories[name] = false
	case newType == meta.ModeSymlink:
		l.skip(name, "S3 has no symbolic links")
	case newType != meta.ModeDir && newType != meta.ModeRegular:
		l.skip(name, "S3 has no pipes, sockets or devices")
	case oldType == newType && !c.Written:
		l.skip(name, "S3 cannot hold modes, owners and extended attributes")
	case newType == meta.ModeRegular && c.New.Mode&executable != 0:
		l.skip(name, "S3 holds the content, but not the permission to execute it")
	}
}

func (l *changeList) skip(name, reason string) {
	l.skipped = append(l.skipped, Change{Action: Skip, Path: "/" + name, Reason: reason})
}

// finish returns the entries and the skipped changes, both sorted by path.
func (l *changeList) finish() ([]*entry, []Change) {
	for name, hasEntry := range l.newDirectories {
		if !hasEntry {
			l.skip(name+"/", "S3 has no empty directories")
		}
	}
	slices.SortFunc(l.skipped, func(a, b Change) int { return strings.Compare(a.Path, b.Path) })
	return slices.SortedFunc(maps.Values(l.entries), func(a, b *entry) int { return strings.Compare(a.path, b.path) }), l.skipped
}
