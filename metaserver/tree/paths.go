package tree

import (
	"cmp"
	"fmt"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// scanPrefix calls fn for the pairs under a key prefix until it fails.
func scanPrefix(v kv.View, prefix []byte, fn func(k, val []byte) error) error {
	return layers.Each(v, prefix, kv.PrefixEnd(prefix), fn)
}

// FilesUsing calls found for each file that has data in one of the blocks, with
// the number of bytes there.
func (s Space) FilesUsing(v kv.View, blocks map[chunk.BlockID]bool, found func(ino meta.Ino, bytes uint64) error) error {
	var file meta.Ino
	var sum uint64
	err := s.EachUse(v, blocks, func(ino meta.Ino, _ chunk.BlockID, bytes uint64) (err error) {
		if ino != file && sum > 0 {
			sum, err = 0, found(file, sum)
		}
		file, sum = ino, sum+bytes
		return err
	})
	if err != nil || sum == 0 {
		return err
	}
	return found(file, sum)
}

// EachUse is FilesUsing with a call for each extent.
func (s Space) EachUse(v kv.View, blocks map[chunk.BlockID]bool, found func(ino meta.Ino, block chunk.BlockID, bytes uint64) error) error {
	v = s.view(v)
	return scanPrefix(v, key(prefixInode, uint64(s.Layer)), func(k, val []byte) error {
		var n inode
		if err := decode(k, val, &n); err != nil || n.Content == 0 {
			return err
		}
		ino := meta.Ino(keyInt(k, 1))
		return scanPrefix(v, key(prefixExtent, uint64(s.Layer), n.Content), func(k, val []byte) error {
			e, err := decodeExtent(k, val)
			if err == nil && e.Kind == meta.ExtentBlock && blocks[e.Block] && !e.isTrimmed(n.Trim) {
				err = found(ino, e.Block, uint64(e.Len))
			}
			return err
		})
	})
}

// Paths calls found with every path of the given inodes, reading all directories
// once. An inode without a name has the path "<inode N>".
func (s Space) Paths(v kv.View, inos []meta.Ino, found func(ino meta.Ino, path string)) error {
	v = s.view(v)
	named := map[meta.Ino]bool{}
	for _, ino := range inos {
		named[ino] = false
	}
	var dir meta.Ino
	var dirPath string
	err := scanPrefix(v, key(prefixEntry, uint64(s.Layer)), func(k, val []byte) (err error) {
		var e entry
		if err := decode(k, val, &e); err != nil {
			return err
		}
		if _, wanted := named[e.Ino]; !wanted {
			return nil
		}
		if parent := meta.Ino(keyInt(k, 1)); parent != dir {
			dir = parent
			dirPath, err = s.directoryPath(v, dir)
		}
		named[e.Ino] = true
		found(e.Ino, dirPath+"/"+string(k[25:]))
		return err
	})
	for _, ino := range inos {
		if ino == meta.RootIno {
			found(ino, "/")
		} else if !named[ino] {
			found(ino, unnamed(ino))
		}
	}
	return err
}

func unnamed(ino meta.Ino) string { return fmt.Sprintf("<inode %d>", ino) }

// directoryPath is "" for the root. It tolerates missing parents and rings.
func (s Space) directoryPath(v kv.View, dir meta.Ino) (path string, err error) {
	for seen := map[meta.Ino]bool{}; dir != meta.RootIno; {
		parent, err := s.ParentOf(v, dir)
		name := ""
		if n, inodeErr := s.inode(v, dir); cmp.Or(err, inodeErr) == nil && !seen[dir] {
			name, err = s.hintedName(v, n)
		}
		if err == nil && !seen[dir] && name == "" {
			name, err = s.searchName(v, parent, dir)
		}
		if name == "" {
			return unnamed(dir) + path, err
		}
		seen[dir] = true
		dir, path = parent, "/"+name+path
	}
	return path, nil
}
