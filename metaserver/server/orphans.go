package server

import (
	"agentdrive/internal/kv"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
	"agentdrive/replication/store"
)

// orphanPage bounds the orphans read at a time.
const orphanPage = 1024

// findOrphans reads those whose pins are not known. It looks at all orphans once,
// and then begins where the oldest was: the store keeps traces of those that went
// for long.
func (h *host) findOrphans() core.Event {
	list, err := h.listOrphans(func(v *store.View, d *state.DriveState) ([]tree.Orphan, error) {
		h.mu.Lock()
		oldest, begun := h.orphaned[d.ID]
		h.mu.Unlock()
		next := v.Applied().Index + 1
		var all []tree.Orphan
		var err error
		if begun {
			all, err = unresolvedSince(v, d.Space(), oldest)
		} else {
			all, err = orphansOf(v, d.Space(), false)
		}
		if err != nil {
			return nil, err
		}
		for _, o := range all {
			next = min(next, o.Since)
		}
		h.mu.Lock()
		h.orphaned[d.ID] = max(h.orphaned[d.ID], next)
		h.mu.Unlock()
		return all, nil
	})
	if err != nil {
		h.log.Error("cannot list orphans", "group", h.id, "err", err)
	}
	return core.OrphansFound{Orphans: list}
}

// unresolvedSince reads the unresolved orphans that have been such since an index
// or a later one.
func unresolvedSince(v *store.View, s tree.Space, index uint64) ([]tree.Orphan, error) {
	var all []tree.Orphan
	after := tree.Orphan{Since: index}
	for {
		page, err := s.Unresolved(v, after, orphanPage)
		if err != nil {
			return nil, err
		}
		all = append(all, page...)
		if len(page) < orphanPage {
			return all, nil
		}
		after = page[len(page)-1]
	}
}

// orphansOf reads the orphans whose pins are known, or the others.
func orphansOf(v *store.View, s tree.Space, resolved bool) ([]tree.Orphan, error) {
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
		if len(page) < orphanPage {
			return all, nil
		}
	}
}

// expireRetained deletes files whose meta.XattrRetain has ended.
func (h *host) expireRetained() error {
	var expired []tree.Retention
	err := h.view(func(v kv.View) (err error) {
		expired, err = tree.ExpiredRetentions(v, h.clock.Now().UnixNano(), 1)
		return err
	})
	if err == nil && len(expired) > 0 {
		_, err = h.submit(h.ctx, &state.ExpireRetained{})
	}
	return err
}

// knownOrphans reads the orphans whose pins are known.
func (h *host) knownOrphans() ([]core.Orphan, error) {
	return h.listOrphans(func(v *store.View, d *state.DriveState) ([]tree.Orphan, error) {
		return orphansOf(v, d.Space(), true)
	})
}

// listOrphans puts together what list finds in each drive of the group.
func (h *host) listOrphans(list func(*store.View, *state.DriveState) ([]tree.Orphan, error)) ([]core.Orphan, error) {
	v, err := h.group.View()
	if err != nil {
		return nil, err
	}
	defer v.Release()
	drives, err := state.GroupDrives(v)
	if err != nil {
		return nil, err
	}
	var out []core.Orphan
	for i := range drives {
		found, err := list(v, &drives[i])
		if err != nil {
			return nil, err
		}
		for _, o := range found {
			out = append(out, core.Orphan{Drive: drives[i].ID, Ino: o.Ino, Resolved: o.Resolved, Pins: o.Pins, Dir: o.Dir, Name: o.Name, Above: o.Above})
		}
	}
	return out, nil
}
