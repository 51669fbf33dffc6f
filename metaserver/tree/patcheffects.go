package tree

import (
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// PatchEffects is what the records of a patch change for those who cache or watch a drive.
type PatchEffects struct {
	space Space
	view  kv.View

	Entries []ChangedEntry
	Inodes  []ChangedInode // that exist before the patch; one may be listed several times
	Created int            // the number of new inodes
}

// ChangedEntry is a name that a patch adds, removes or gives to another inode. 0 means none.
type ChangedEntry struct {
	Dir      meta.Ino
	Name     string
	Old, New meta.Ino
	WasDir   bool
}

// ChangedInode has the attributes before and after a patch. They are equal if another of the inode's records changes.
type ChangedInode struct {
	Old, New meta.Attr
	Moved    bool // it has another parent
}

// NewPatchEffects starts with no records. v is the state before the patch.
func NewPatchEffects(s Space, v kv.View) *PatchEffects {
	return &PatchEffects{space: s, view: s.view(layers.NewReadAhead(v))}
}

// Add takes the next record.
func (e *PatchEffects) Add(k, val []byte) error {
	switch k[0] {
	case prefixEntry:
		var before, after entry
		_, err := get(e.view, k, &before)
		if err == nil && len(val) > 0 {
			err = decode(k, val, &after)
		}
		e.Entries = append(e.Entries, ChangedEntry{meta.Ino(keyInt(k, 1)), entryName(k), before.Ino, after.Ino, before.Type == meta.ModeDir})
		return err
	case prefixInode, prefixXattr:
		var before inode
		ino := meta.Ino(keyInt(k, 1))
		exists, err := get(e.view, e.space.inodeKey(ino), &before)
		if err != nil || !exists {
			if k[0] == prefixInode {
				e.Created++
			}
			return err
		}
		after := before
		if k[0] == prefixInode {
			after = inode{}
			err = decode(k, val, &after)
		}
		before.Ino, after.Ino = ino, ino
		e.Inodes = append(e.Inodes, ChangedInode{before.Attr, after.Attr, before.Parent != after.Parent && after.Nlink > 0})
		return err
	}
	return nil
}
