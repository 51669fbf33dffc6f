package push

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"path"
	"reflect"
	"slices"
	"strings"

	"agentdrive/internal/bucket"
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
	// changed says that the file differs from the fork's base. Otherwise an earlier push has
	// written the path, and the fork has taken that change back, or an update has brought another.
	changed bool
	// differsFrom has the snapshots of earlier pushes that have another file at the path, or none.
	differsFrom []string
	renamedFrom string
	file, base  meta.ObjectFile // in the push's snapshot, and in the fork's base
	record      meta.PushedPath

	// The comparison sets the fields below.
	digest  *digest // of the file
	object  *object // nil if the bucket has none
	action  Action
	reason  string
	headers http.Header // of the upload
	dropped []string    // says which settings the upload does not keep
	done    bool
}

func (e *entry) isFolderMarker() bool {
	return strings.HasSuffix(e.path, "/") || !e.exists && strings.HasSuffix(e.path, bucket.FolderSuffix)
}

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
	if p.Filter == (meta.DiffCall{}) { // otherwise only the diffs can tell which paths the filter selects
		for name := range p.records {
			list.entry(name)
		}
	}
	p.entries, p.skipped = list.finish()
	p.entries = slices.DeleteFunc(p.entries, func(e *entry) bool {
		_, recorded := p.records[e.path]
		return !e.changed && !recorded && p.snapshots.lastUnrecorded.Name == ""
	})
	if err := p.describeEntries(ctx, before.refreshed); err != nil {
		return err
	}
	// After an update, the base is newer than the snapshot. The snapshot's old files would then look like changes, and replace newer objects.
	after, err := p.pendingUpdate(ctx)
	if err == nil && !reflect.DeepEqual(before, after) {
		return errs.E("", errs.Busy, "a refresh or an update ran while the push was starting", nil).WithHint("repeat the command")
	}
	return err
}

// describeEntries gives each entry its file, its base and its record. refreshed is the time of the mirror's last refresh.
func (p *pusher) describeEntries(ctx context.Context, refreshed int64) error {
	var paths []meta.RawPath
	for _, e := range p.entries {
		paths = append(paths, meta.RawPath(strings.TrimSuffix(e.path, "/")))
	}
	files, filesErr := p.Meta.StatObjects(ctx, p.snapshots.currentVersion(), false, paths)
	bases, basesErr := p.Meta.StatObjects(ctx, p.Fork, true, paths)
	mirrored, err := p.Meta.StatObjects(ctx, p.parent, false, paths)
	if err := cmp.Or(filesErr, basesErr, err); err != nil {
		return err
	}
	for i, e := range p.entries {
		e.key, e.file, e.base, e.record = p.bucket.prefix+e.path, files[i], bases[i], p.records[e.path]
		if e.file.Mode&meta.ModeType == meta.ModeRegular && !strings.HasSuffix(e.path, "/") {
			e.exists, e.size = true, e.file.Size
		}
		switch r, isUpdated := &e.record, etagOf(&mirrored[i]) == etagOf(&e.base); {
		case isUpdated && !e.changed && refreshed > r.Recorded && r.Planned.Snapshot == "":
			*r = meta.PushedPath{} // spent: the fork has the path as a later refresh has found it
		case isUpdated:
			r.Mirrored = ""
		case refreshed > r.Recorded || r.Mirrored == "":
			r.Mirrored = cmp.Or(r.Planned.Snapshot, r.Done.Snapshot)
		}
		e.record.Path = e.path
	}
	return nil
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
}

func newChangeList() *changeList {
	return &changeList{entries: map[string]*entry{}, newDirectories: map[string]bool{}}
}

func (l *changeList) entry(name string) *entry {
	if l.entries[name] == nil {
		l.entries[name] = &entry{path: name}
	}
	return l.entries[name]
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
	}
	if oldType == meta.ModeDir && newType != meta.ModeDir && from.Name == "" {
		l.entry(name + "/").changed = true
		if len(path.Base(name)+bucket.FolderSuffix) <= meta.MaxName {
			l.entry(name + bucket.FolderSuffix).changed = true
		}
	}
	written := newType == meta.ModeRegular && (oldType != meta.ModeRegular || c.Written)
	// The object of a file that became a link stays, because the fork still has something under its name.
	// An object that the fork itself has pushed counts as removed, or no later push would know of it.
	removed := oldType == meta.ModeRegular && newType != meta.ModeRegular && (newType == 0 || newType == meta.ModeDir || from.Name != "")
	if !written && !removed {
		return
	}
	e := l.entry(name)
	if from.Name == "" {
		e.changed = true
	} else {
		e.differsFrom = append(e.differsFrom, from.Name)
	}
	if c.Kind == meta.DiffRenamed {
		e.renamedFrom = strings.TrimPrefix(string(c.OldPath), "/")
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
