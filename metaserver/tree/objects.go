package tree

import (
	"cmp"
	"path"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
)

// An imported file has one block for each 4 MiB of its object. The blocks have a chunk.Source
// instead of copies, and are otherwise counted, shared and freed like all other blocks.

// ObjectEdit is a meta.ObjectChange, or for a large object a part of one.
type ObjectEdit struct {
	Path string
	Type uint32 // meta.ModeRegular, meta.ModeDir, or 0 to remove the path

	// The file gets the Len bytes of this object from Source.Offset on. An edit with an offset
	// continues the file that the previous edit has made.
	Source   chunk.Source
	Len      uint64
	Modified int64
}

// Wire codes the fields in order.
func (x *ObjectEdit) Wire(c *wire.Coder) {
	c.String(&x.Path)
	c.U32(&x.Type)
	x.Source.Wire(c)
	c.U64(&x.Len)
	c.I64(&x.Modified)
	if c.Decoding() && c.Err() == nil && (x.Len > MaxObjectEdit || x.Source.Offset > meta.MaxSize-x.Len) {
		c.Fail("range %d+%d of an object", x.Source.Offset, x.Len)
	}
}

// MaxObjectEdit bounds ObjectEdit.Len, and so the records that one edit writes.
const MaxObjectEdit = meta.MaxExtents * chunk.MaxBlock

// EditObjects applies edits in order, and stops at the first error. The drive must have no
// sessions, because the edits recall no leases and leave no orphans. nextBlock gives each new block its ID, PG and Epoch.
func (s Space) EditObjects(tx kv.Tx, st Stamp, group uint32, edits []ObjectEdit, quota Room, nextBlock func() meta.BlockRef) (err error) {
	s.Batch = &Batch{Defers: true}
	w := objectWriter{space: s, tx: tx, st: st, nextBlock: nextBlock, quota: quota, owner: chunk.Owner{Group: group, Drive: uint64(s.Drive)}}
	for i := 0; i < len(edits) && err == nil; i++ {
		if err = w.apply(&edits[i]); err != nil {
			err = errs.E("", errs.Other, edits[i].Path, err)
		}
	}
	flushErr := s.Batch.Flush() // also after an error, because the earlier edits stay
	return cmp.Or(err, flushErr)
}

// objectWriter applies one list of edits.
type objectWriter struct {
	space     Space
	tx        kv.Tx
	st        Stamp
	nextBlock func() meta.BlockRef
	quota     Room
	owner     chunk.Owner

	// A listing is sorted, so most edits are in the same directory as the edit before them.
	lastDir    string
	lastDirIno meta.Ino
}

func (w *objectWriter) apply(e *ObjectEdit) error {
	dirPath, name := path.Split(e.Path)
	dir, err := w.findDir(dirPath, e.Type != 0)
	if err != nil || dir == 0 {
		return err
	}
	if e.Type == meta.ModeDir {
		_, err := w.makeDir(dir, name)
		return err
	}
	old, exists, err := w.lookup(dir, name)
	if err != nil {
		return err
	}
	if e.Source.Offset > 0 {
		return w.run(0, func(u *unit) error { return w.continueFile(u, old.Ino, e) })
	}
	if exists {
		err = w.remove(dir, name, old)
	}
	if e.Type == 0 && errs.Is(err, errs.NotEmpty) {
		return nil
	} else if e.Type == 0 || err != nil {
		return err
	}
	return w.run(0, func(u *unit) error {
		made, err := u.create(&meta.Make{Parent: dir, Name: name, Mode: meta.ModeRegular | 0o644, Excl: true})
		if err != nil {
			return err
		}
		n, err := u.load(made.(*meta.EntryResult).Attr.Ino)
		if err == nil {
			w.appendBlocks(u, n, e)
		}
		return err
	})
}

// run makes fn one operation. For forgotten, see Space.Forgotten.
func (w *objectWriter) run(forgotten meta.Ino, fn func(*unit) error) error {
	s := w.space
	s.Forgotten = forgotten
	u := s.batchUnit(w.tx, w.st)
	if err := u.loadCounters(); err != nil {
		return err
	}
	if err := u.skipBasesForNewKeys(); err != nil {
		return err
	}
	before := u.count
	if err := fn(u); err != nil {
		return err
	}
	if err := u.checkQuota(before, w.quota); err != nil {
		return err
	}
	return u.commit()
}

func (w *objectWriter) lookup(dir meta.Ino, name string) (entry, bool, error) {
	return w.space.entry(w.space.batchUnit(w.tx, w.st).tx, dir, name)
}

// findDir returns the directory at a path. If it is missing, findDir creates it, or returns 0.
func (w *objectWriter) findDir(dirPath string, create bool) (meta.Ino, error) {
	if w.lastDirIno != 0 && w.lastDir == dirPath {
		return w.lastDirIno, nil
	}
	names, err := walk(dirPath)
	if err != nil {
		return 0, err
	}
	dir := meta.RootIno
	for _, name := range names {
		if create {
			if dir, err = w.makeDir(dir, name); err != nil {
				return 0, err
			}
			continue
		}
		e, _, err := w.lookup(dir, name)
		if err != nil || e.Type != meta.ModeDir {
			return 0, err
		}
		dir = e.Ino
	}
	w.lastDir, w.lastDirIno = dirPath, dir
	return dir, nil
}

// makeDir returns the directory of a name, and replaces a file of that name.
func (w *objectWriter) makeDir(parent meta.Ino, name string) (ino meta.Ino, err error) {
	old, exists, err := w.lookup(parent, name)
	if err != nil || old.Type == meta.ModeDir {
		return old.Ino, err
	}
	if exists {
		if err := w.remove(parent, name, old); err != nil {
			return 0, err
		}
	}
	err = w.run(0, func(u *unit) error {
		made, err := u.create(&meta.Make{Parent: parent, Name: name, Mode: meta.ModeDir | 0o755, Excl: true})
		if err == nil {
			ino = made.(*meta.EntryResult).Attr.Ino
		}
		return err
	})
	return ino, err
}

func (w *objectWriter) remove(dir meta.Ino, name string, old entry) error {
	return w.run(old.Ino, func(u *unit) (err error) {
		if old.Type == meta.ModeDir {
			_, err = u.rmdir(&meta.Rmdir{Parent: dir, Name: name})
		} else {
			_, err = u.unlink(&meta.Unlink{Parent: dir, Name: name})
		}
		return err
	})
}

// continueFile appends to a file, unless another import has replaced it since the previous edit.
func (w *objectWriter) continueFile(u *unit, ino meta.Ino, e *ObjectEdit) error {
	replaced := fail("", errs.Busy, "another import is changing the file")
	if ino == 0 {
		return replaced
	}
	n, err := u.load(ino)
	if err != nil {
		return err
	}
	start := e.Source
	start.Offset = 0
	if first, err := u.sourceAt(u.tx, &n.inode, 0); err != nil || first == nil || *first != start || n.Size != e.Source.Offset {
		return cmp.Or(err, replaced)
	}
	w.appendBlocks(u, n, e)
	return nil
}

func (w *objectWriter) appendBlocks(u *unit, n *node, e *ObjectEdit) {
	var ch change
	var fresh []newBlock
	end := e.Source.Offset + e.Len
	for off := e.Source.Offset; off < end; off += chunk.MaxBlock {
		source, b, length := e.Source, w.nextBlock(), uint32(min(end-off, chunk.MaxBlock))
		source.Offset = off
		fresh = append(fresh, newBlock{b.ID, BlockRec{
			PG: b.PG, Epoch: b.Epoch, Len: length, Layer: u.Layer, State: BlockLive,
			Born: u.st.Now / 1e9, Cold: &chunk.Layout{Owner: w.owner, Source: &source},
		}})
		ch.put = append(ch.put, extent{meta.Extent{Kind: meta.ExtentBlock, Off: off, Len: length, Block: b.ID}, n.DataVersion + 1})
	}
	if e.Len > 0 {
		u.ensureContent(n)
		u.execute(n, ch, fresh)
		u.stamp().Wrote(&n.Attr, meta.Cred{}, end, false)
	}
	n.Mtime = e.Modified
	changed(n)
}

// Source returns the range of a user's object that holds the block, or nil if the cluster stores the block.
func (x *BlockRec) Source() *chunk.Source {
	if x.Cold == nil {
		return nil
	}
	return x.Cold.Source
}

// sourceAt returns the source of the block that holds the first data of a file from off on, or nil.
func (s Space) sourceAt(v kv.View, n *inode, off uint64) (*chunk.Source, error) {
	found, _, err := s.collect(v, n, off, 1, func(*extent) bool { return true })
	if err != nil || len(found) == 0 || found[0].Kind != meta.ExtentBlock {
		return nil, err
	}
	rec, _, err := block(v, found[0].Block)
	return rec.Source(), err
}

// SourceAt returns the source of the block that holds the first data of a file from off on. It returns
// nil if there is no such block, or if the cluster stores it.
func (s Space) SourceAt(v kv.View, ino meta.Ino, off uint64) (*chunk.Source, error) {
	v = s.view(v)
	n, err := s.inode(v, ino)
	if err != nil {
		return nil, err
	}
	return s.sourceAt(v, n, off)
}

// Sources returns the objects from which a file reads, each with the offset 0. whole reports that
// the file's content is exactly the one object in the list.
func (s Space) Sources(v kv.View, file *meta.Attr) (objects []chunk.Source, whole bool, err error) {
	var inPlace uint64 // bytes that have the same offset in the file and in their object
	for off := uint64(0); off < file.Size; {
		res, err := s.Unbounded().Read(v, &meta.ReadMap{Ino: file.Ino, Off: off, Len: file.Size - off})
		if err != nil {
			return nil, false, err
		}
		page := res.(*meta.MapResult)
		for _, e := range page.Extents {
			rec, _, err := block(v, e.Block) // an inline extent names no block
			if err != nil {
				return nil, false, err
			} else if rec.Source() == nil {
				continue
			}
			object := *rec.Source()
			if object.Offset+uint64(e.BlockOff) == e.Off {
				inPlace += uint64(e.Len)
			}
			object.Offset = 0
			if !slices.Contains(objects, object) {
				objects = append(objects, object)
			}
		}
		off = page.Covered
	}
	return objects, len(objects) == 1 && objects[0].Size == file.Size && inPlace == file.Size, nil
}
