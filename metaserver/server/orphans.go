package server

import (
	"sync"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/internal/drivehints"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// orphanPage bounds the orphans read at a time.
const orphanPage = 1024

// orphanFinder reads the orphans whose pins are not known. It looks at all orphans once, and
// then begins where the oldest was: the store keeps traces of those that went for long.
type orphanFinder struct {
	group   stateMachine
	machine *state.Machine // whose notes say where to look

	mu sync.Mutex // guards oldest; leaf
	// oldest has the Raft index before which a drive has no unresolved orphan any more. It goes by
	// layer, because a drive that returns from another group brings the indexes of that one.
	oldest map[meta.LayerID]uint64
}

func (f *orphanFinder) unresolved() (list []core.Orphan, err error) {
	err = f.group.viewAt(func(v kv.View, applied uint64) (err error) {
		notes := f.machine.OrphanNotes()
		drives, err := f.machine.DrivesOf(v, notes.Take(applied))
		if err == nil {
			list, err = orphansIn(drives, func(d *state.DriveState) ([]tree.Orphan, error) {
				found, err := f.unresolvedIn(v, applied+1, d)
				if len(found) > 0 { // until they are resolved
					notes.Note(d.Layer, 0)
				}
				return found, err
			})
		}
		if err != nil {
			notes.Note(drivehints.AnyLayer, 0)
		}
		return err
	})
	return list, err
}

func (f *orphanFinder) unresolvedIn(v kv.View, next uint64, d *state.DriveState) (all []tree.Orphan, err error) {
	f.mu.Lock()
	oldest, begun := f.oldest[d.Layer]
	f.mu.Unlock()
	if begun {
		all, err = d.Space().Unresolved(v, tree.Orphan{Since: oldest}, core.MaxFoundOrphans)
	} else {
		all, err = orphansOf(v, d.Space(), false, core.MaxFoundOrphans)
	}
	if err != nil || !begun && len(all) >= core.MaxFoundOrphans { // by inode number, so the oldest may be missing
		return all, err
	}
	for _, o := range all {
		next = min(next, o.Since)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.oldest[d.Layer] = max(f.oldest[d.Layer], next)
	return all, nil
}

// orphansOf reads the orphans whose pins are known, or the others. It stops after the page that brings it to enough.
func orphansOf(v kv.View, s tree.Space, resolved bool, enough int) ([]tree.Orphan, error) {
	var all []tree.Orphan
	for after := meta.Ino(0); ; {
		page, err := s.Orphans(v, after, orphanPage)
		if err != nil {
			return nil, err
		}
		for _, o := range page {
			after = o.Ino
			if o.Resolved == resolved {
				all = append(all, o)
			}
		}
		if len(page) < orphanPage || len(all) >= enough {
			return all, nil
		}
	}
}

// listOrphans puts together what list finds in each drive of the group.
func listOrphans(v kv.View, list func(*state.DriveState) ([]tree.Orphan, error)) ([]core.Orphan, error) {
	drives, err := state.GroupDrives(v)
	if err != nil {
		return nil, err
	}
	return orphansIn(drives, list)
}

func orphansIn(drives []state.DriveState, list func(*state.DriveState) ([]tree.Orphan, error)) ([]core.Orphan, error) {
	var out []core.Orphan
	for i := range drives {
		found, err := list(&drives[i])
		if err != nil {
			return nil, err
		}
		for _, o := range found {
			out = append(out, core.Orphan{Drive: drives[i].ID, Ino: o.Ino, Resolved: o.Resolved, Pins: o.Pins, Dir: o.Dir, Name: o.Name, Above: o.Above})
		}
	}
	return out, nil
}
