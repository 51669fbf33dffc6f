package tree

import (
	"crypto/sha256"
	"encoding/binary"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/internal/record"
	"agentdrive/metaserver/meta"
)

// fileIDs collects the meta.FileID of each entry of a page. A nil fileIDs does nothing.
type fileIDs struct {
	family meta.DriveID // its first drive
	born   int64        // of the root directory, because a restored cluster can issue a drive's id again
	list   []meta.FileID
}

func (s Space) newFileIDs(v kv.View) (*fileIDs, error) {
	root, err := s.inode(v, meta.RootIno)
	if err != nil {
		return nil, err
	}
	ids := &fileIDs{family: s.Drive, born: root.Btime}
	if l := layered(v); l != nil {
		first, err := layers.Get(v, l.Layer().Root)
		if err != nil {
			return nil, err
		}
		ids.family = first.Drive
	}
	return ids, nil
}

// add appends the id of an entry. The stamp tells the writes of two forks apart. DataVersion does so for the
// writes of a plain drive, which has no stamps, and the ctime for those before and after a restore.
func (f *fileIDs) add(a *meta.Attr, stamp record.ContentStamp) {
	if f == nil {
		return
	}
	var id meta.FileID
	if a.IsRegular() && a.Size > 0 {
		text := make([]byte, 0, 64)
		for _, n := range [...]uint64{uint64(f.family), uint64(f.born), uint64(a.Ino), uint64(stamp.Layer), stamp.Serial, a.DataVersion, uint64(a.Ctime)} {
			text = binary.AppendUvarint(text, n)
		}
		sum := sha256.Sum256(text)
		id = meta.FileID(sum[:])
	}
	f.list = append(f.list, id)
}

// take ends a page.
func (f *fileIDs) take() (list []meta.FileID) {
	if f != nil {
		list, f.list = f.list, nil
	}
	return list
}

// getFileID executes GetFileID.
func (s Space) getFileID(v kv.View, x *meta.GetFileID) (meta.Result, error) {
	n, err := s.inode(v, x.Ino)
	if err != nil {
		return nil, err
	} else if !n.IsRegular() || n.Size == 0 || n.DataVersion != x.DataVersion {
		return &meta.BytesResult{}, nil
	}
	ids, err := s.newFileIDs(v)
	if err != nil {
		return nil, err
	}
	ids.add(&n.Attr, n.Stamp())
	return &meta.BytesResult{Data: ids.list[0][:]}, nil
}
