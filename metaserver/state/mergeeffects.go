package state

import (
	"bytes"
	"cmp"
	"errors"
	"slices"

	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// A merge should disturb only the users of what it changes. So the leader works out from the patch which
// leases to recall, and which events to give to the change feed. For example, a merge that replaces /src/a.go
// recalls the leases on that file and name, and on the attributes of /src. Mounts keep the rest of their caches.

// Beyond these limits the leader recalls all leases, and tells watchers that they have missed events.
const (
	maxMergeEffects     = 8192
	maxMergeEventsBytes = 192 << 10
)

// MergeEffects collects what the pages of a patch change, for the recall of leases and for the change feed.
type MergeEffects struct {
	Author string // of the events

	drive    meta.DriveID
	patch    *tree.PatchEffects
	tooLarge bool
	version  meta.ClusterVersion
}

// NewMergeEffects takes the view from which the patch is planned.
func NewMergeEffects(v kv.View, drive meta.DriveID) (*MergeEffects, error) {
	d, driveErr := LoadDrive(v, drive)
	version, err := ClusterVersion(v)
	return &MergeEffects{drive: drive, patch: tree.NewPatchEffects(d.Space(), v), version: version}, errors.Join(driveErr, err)
}

// PredictMerge plans a merge that has not begun, and returns what it would touch, as MergeEffects.Touched does.
// The drives may still change, so the real patch is checked against the prediction with IsWithin.
func PredictMerge(v kv.View, begin BeginMerge, o tree.MergeOptions, now int64, check func([]meta.ReplacedFile) error) (*Touched, error) {
	if err := errors.Join(CheckNotMerging(v, begin.Drive), CheckNotMerging(v, begin.From.Drive)); err != nil {
		return nil, err
	}
	source, err := LoadDrive(v, begin.From.Drive)
	m := Merge{BeginMerge: begin, Source: layers.Point{Layer: source.Layer}}
	if err == nil && begin.From.Snapshot != "" {
		var snapshot Snapshot
		_, snapshot, err = FindSnapshot(v, begin.From.Drive, begin.From.Snapshot)
		m.Source = snapshot.At
	}
	if err != nil {
		return nil, err
	}
	effects, err := NewMergeEffects(v, begin.Drive)
	if err != nil {
		return nil, err
	}
	plan, quota, _, err := m.plan(v, &o)
	if plan == nil {
		return effects.Touched(), err
	}
	emit := func(key, val []byte) error {
		if err := effects.add(key, val); err != nil || !effects.tooLarge {
			return err
		}
		return errTooLarge
	}
	if s := &plan.Summary; s.Added+s.Modified+s.Removed > maxMergeEffects { // each path has an effect, so only the checks remain
		if s.Modified+s.Removed == 0 { // no file is replaced, so check has nothing to refuse
			return nil, nil
		}
		effects.tooLarge, emit = true, nil
	}
	if err = plan.CheckedPatch(tree.PatchOptions{Now: now, Quota: quota}, check, emit); errors.Is(err, errTooLarge) {
		err = nil
	}
	return effects.Touched(), err
}

// errTooLarge ends a prediction whose further records cannot change its result.
var errTooLarge = errors.New("the patch has too many effects")

// Add takes the next page of the patch.
func (e *MergeEffects) Add(page *StagePatch) error {
	for _, r := range page.Records {
		if err := e.add(r.Key, r.Value); err != nil {
			return err
		}
	}
	return nil
}

func (e *MergeEffects) add(key, val []byte) error {
	if e.tooLarge = max(len(e.patch.Entries), e.patch.Created)+len(e.patch.Inodes) > maxMergeEffects; e.tooLarge { // a new inode will get an entry
		return nil
	}
	return e.patch.Add(key, val)
}

// Touched returns what mounts must not have cached when the patch is applied: the Names, the attributes
// of Dirs, and everything about Inos. It returns nil, which means the whole drive, for a very large
// patch, and if a directory gets another parent, because the directory may then leave a session's subtree.
func (e *MergeEffects) Touched() *Touched {
	if e.tooLarge {
		return nil
	}
	t, remains := &Touched{}, map[meta.Ino]bool{}
	for _, n := range e.patch.Inodes {
		switch {
		case !n.Old.IsDir() || n.New.Nlink == 0:
			t.Inos = append(t.Inos, n.Old.Ino)
		case n.Moved:
			return nil
		default:
			t.Dirs, remains[n.Old.Ino] = append(t.Dirs, n.Old.Ino), true
		}
	}
	for _, x := range e.patch.Entries {
		if remains[x.Dir] { // the record of a directory changes with its entries
			t.Names = append(t.Names, NameKey{x.Dir, x.Name})
		}
		if x.Old != 0 && !remains[x.Old] {
			t.Inos = append(t.Inos, x.Old)
		}
	}
	slices.Sort(t.Dirs)
	slices.Sort(t.Inos)
	slices.SortFunc(t.Names, compareNameKeys)
	t.Dirs, t.Inos = slices.Compact(t.Dirs), slices.Compact(t.Inos)
	return t
}

func compareNameKeys(a, b NameKey) int {
	return cmp.Or(cmp.Compare(a.Dir, b.Dir), cmp.Compare(a.Name, b.Name))
}

// IsWithin reports whether all that the patch touches so far is part of earlier, a prediction from Touched.
func (e *MergeEffects) IsWithin(earlier *Touched) bool {
	if earlier == nil {
		return true
	}
	t := e.Touched()
	return t != nil && isSubset(t.Names, earlier.Names, compareNameKeys) && isSubset(t.Dirs, earlier.Dirs, cmp.Compare) && isSubset(t.Inos, earlier.Inos, cmp.Compare)
}

func isSubset[T NameKey | meta.Ino](part, sorted []T, compare func(T, T) int) bool {
	return !slices.ContainsFunc(part, func(x T) bool {
		_, found := slices.BinarySearchFunc(sorted, x, compare)
		return !found
	})
}

// feedEvents is the value of the record for the change feed that each page of a patch carries.
// A page without that record interrupts the feed, so that watchers learn that they have missed events.
type feedEvents []feedEvent

// Wire codes the list.
func (x *feedEvents) Wire(c *wire.Coder) {
	wire.List(c, (*[]feedEvent)(x), func(c *wire.Coder, e *feedEvent) { e.Wire(c) })
}

// keyPatchEvents is the key of that record. It is never stored, and no real event has it, because events are numbered from 1.
func keyPatchEvents(d meta.DriveID) []byte { return keyFeed(d, 0) }

// AddEvents appends the record for the change feed to a page, after Add has taken the page. All events
// go into the last page, so a watcher that reacts to an event finds the whole merge applied.
func (e *MergeEffects) AddEvents(page *StagePatch) {
	var events feedEvents
	if page.Commit && !e.tooLarge {
		events = e.events()
	}
	for i := range events {
		events[i].Author = e.Author
	}
	if value := wire.Marshal(nil, recordVersion, &events); e.version >= meta.GateMergeEvents && !e.tooLarge && len(value) <= maxMergeEventsBytes {
		page.Records = append(page.Records, Pair{keyPatchEvents(e.drive), value})
	}
}

// events returns the changes in an order in which a program could have made them: removals with children
// first, creations with parents first, and then changes of files. A rename is a removal and a creation.
func (e *MergeEffects) events() feedEvents {
	var removed, created, changed feedEvents
	for _, x := range e.patch.Entries {
		if x.Old != 0 && (x.New == 0 || x.WasDir) {
			removed = append(removed, feedEvent{Kind: feedRemoved, Ino: x.Old, At: place{x.Dir, x.Name}})
		}
		if x.New != 0 {
			created = append(created, feedEvent{Kind: feedCreated, Ino: x.New, At: place{x.Dir, x.Name}})
		}
	}
	for _, n := range e.patch.Inodes {
		switch a, b := &n.Old, &n.New; {
		case b.Nlink == 0:
		case a.IsRegular() && a.DataVersion != b.DataVersion:
			changed = append(changed, feedEvent{Kind: feedWritten, Ino: a.Ino})
		case a.Mode != b.Mode || a.UID != b.UID || a.GID != b.GID || *a == *b:
			changed = append(changed, feedEvent{Kind: feedAttrsSet, Ino: a.Ino})
		}
	}
	removed.sortParentsFirst()
	slices.Reverse(removed)
	created.sortParentsFirst()
	return slices.Concat(removed, created, changed)
}

func (x feedEvents) sortParentsFirst() {
	parents := map[meta.Ino]meta.Ino{}
	for _, e := range x {
		parents[e.Ino] = e.At.Dir
	}
	depth := func(e feedEvent) (n int) {
		for dir := e.At.Dir; parents[dir] != 0; dir = parents[dir] {
			n++
		}
		return n
	}
	slices.SortStableFunc(x, func(a, b feedEvent) int { return cmp.Compare(depth(a), depth(b)) })
}

// tellPatch removes the record for the change feed from a page, and appends its events to the feed.
func (m *Machine) tellPatch(tx kv.Tx, d *DriveState, page *StagePatch) error {
	last := len(page.Records) - 1
	if !bytes.Equal(page.Records[last].Key, keyPatchEvents(d.ID)) {
		m.recent.Interrupt(d.ID)
		return interruptFeed(tx, d)
	}
	var events feedEvents
	err := decode(page.Records[last].Value, &events)
	page.Records = page.Records[:last]
	m.notePatch(tx, d, events)
	for i := 0; i < len(events) && err == nil && d.Feed; i++ {
		err = appendEvent(tx, d, &events[i])
	}
	return err
}
