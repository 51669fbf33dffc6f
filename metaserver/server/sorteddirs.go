package server

import (
	"slices"
	"sync"
	"time"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
	"agentdrive/replication/consensus"
	"agentdrive/replication/store"
)

// Bounds of a group's sortedDirs. The last directory is kept whatever its size.
const (
	maxSortedDirs  = 64
	maxSortedNames = 4 << 20
	sortedDirIdle  = 30 * time.Minute
	sortedReaders  = 4
)

// sortedDirs executes meta.ListSorted. It keeps the names of large directories in memory, so that
// only the first page costs the whole directory. An index in the store would slow every create.
type sortedDirs struct {
	mu     sync.Mutex   // leaf, but for the store's
	recent []*sortedDir // the last used one first
}

type sortedDir struct {
	layer meta.LayerID
	ino   meta.Ino
	order meta.ListOrder
	size  uint64 // guarded by sortedDirs.mu
	watch *store.Watch
	idle  *time.Timer

	mu    sync.Mutex      // held during a read
	names *tree.SortedDir // as of the watch's last view; may be nil
}

func (c *sortedDirs) list(group *consensus.Group, v kv.View, ef core.Read, op *meta.ListSorted) (meta.Result, error) {
	space, dir, err := listedDir(v, ef, op)
	if err != nil {
		return nil, err
	}
	if op.Retained || !dir.IsDir() || dir.Size <= meta.MaxSortedPage {
		return space.Read(v, op)
	}
	return c.use(group, space, dir, op.Order).page(ef, op)
}

// listedDir checks that the session may read the directory.
func listedDir(v kv.View, ef core.Read, op *meta.ListSorted) (tree.Space, *meta.Attr, error) {
	res, err := state.ReadIn(v, ef.Drive, ef.Subtree, &meta.GetAttr{Ino: op.Dir})
	if err != nil {
		return tree.Space{}, nil, err
	}
	d, err := state.LoadDrive(v, ef.Drive)
	if err != nil {
		return tree.Space{}, nil, err
	}
	return d.Space(), &res.(*meta.AttrResult).Attr, nil
}

// use finds or adds a directory, and evicts those that exceed the bounds.
func (c *sortedDirs) use(group *consensus.Group, space tree.Space, dir *meta.Attr, order meta.ListOrder) *sortedDir {
	c.mu.Lock()
	defer c.mu.Unlock()
	d := &sortedDir{layer: space.Layer, ino: dir.Ino, order: order}
	if i := slices.IndexFunc(c.recent, func(x *sortedDir) bool { return x.layer == d.layer && x.ino == d.ino && x.order == order }); i >= 0 {
		d = c.recent[i]
		d.idle.Reset(sortedDirIdle)
		c.recent = slices.Delete(c.recent, i, i+1)
	} else {
		d.watch = group.Watch(space.EntryPrefix(dir.Ino), int(dir.Size/4)) // with more changes, a scan is faster
		d.idle = time.AfterFunc(sortedDirIdle, func() {
			c.mu.Lock()
			defer c.mu.Unlock()
			if i := slices.Index(c.recent, d); i >= 0 {
				c.evictFromLocked(i)
			}
		})
	}
	d.size, c.recent = dir.Size, slices.Insert(c.recent, 0, d)
	names := d.size
	for i := 1; i < len(c.recent); i++ {
		if names += c.recent[i].size; i == maxSortedDirs || names > maxSortedNames {
			c.evictFromLocked(i)
		}
	}
	return d
}

func (c *sortedDirs) evictFromLocked(i int) {
	for _, d := range c.recent[i:] {
		d.idle.Stop()
		d.watch.Close()
	}
	c.recent = slices.Delete(c.recent, i, len(c.recent))
}

func (d *sortedDir) page(ef core.Read, op *meta.ListSorted) (meta.Result, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	v, written, complete, err := d.watch.View()
	if err != nil {
		return nil, err
	}
	defer v.Release()
	space, _, err := listedDir(v, ef, op)
	switch {
	case err != nil:
	case complete && d.names != nil:
		err = d.names.Update(v, written)
	default:
		d.names, err = space.SortDirBy(v, d.ino, d.order)
	}
	if err != nil {
		d.names = nil
		return nil, err
	}
	return d.names.Page(v, op)
}
