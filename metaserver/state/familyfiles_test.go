package state

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"path"
	"slices"
	"strings"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// This file has the file operations of TestFamilyHistories, on the state and on the model.

const modelXattr = "user.a"

func (h *scenario) space(d *modelDrive) tree.Space {
	rec, err := LoadDrive(h.view(), d.id)
	h.must(err)
	return rec.Space()
}

func (h *scenario) ino(d *modelDrive, p string) meta.Ino {
	attr, err := h.space(d).ResolvePath(h.view(), p)
	h.must(err)
	return attr.Ino
}

// try reports whether an operation succeeded. Other tests cover which ones must.
func (h *scenario) try(d *modelDrive, op meta.Op) bool {
	err := h.outcome(d, op).Err
	if err != nil {
		h.counts[err.Kind.String()]++
	}
	return err == nil
}

func (h *scenario) outcome(d *modelDrive, op meta.Op) meta.Outcome {
	h.serial++
	o := h.op(d.session, meta.OpID(h.serial), op, meta.OpID(h.serial-1))
	if o.Err != nil && (o.Err.Kind == errs.Corrupt || o.Err.Kind == errs.Stale) {
		h.t.Fatalf("%T: %v", op, o.Err)
	}
	return o
}

func (h *scenario) text(n int) string {
	h.serial++
	return strings.Repeat(fmt.Sprint(h.serial, " "), n)[:n]
}

func (h *scenario) newBlock(data string) meta.NewBlock {
	b := meta.NewBlock{Epoch: 1, Len: uint32(len(data)), Acked: []chunk.ServerID{1}}
	binary.BigEndian.PutUint64(b.ID[:], uint64(len(h.blocks)+1))
	h.blocks[b.ID] = data
	return b
}

func (h *scenario) changeFiles(d *modelDrive) {
	p, dir := pick(h.r, d.files.paths()), pick(h.r, d.files.paths())
	if !d.files[dir].isDir() {
		dir = path.Dir(dir)
	}
	f, ino, parent := d.files[p], h.ino(d, p), h.ino(d, path.Dir(p))
	toDir, toName := h.ino(d, dir), pick(h.r, []string{"a", "ab", "b", "c"})
	to := path.Join(dir, toName)
	switch n := h.r.IntN(20); {
	case n < 5:
		made := pick(h.r, []copiedFile{{mode: meta.ModeDir | 0o755}, {mode: meta.ModeRegular | 0o644}, {mode: meta.ModeRegular | 0o600}})
		if n == 0 {
			made = copiedFile{mode: meta.ModeSymlink | 0o777, data: h.text(5)}
		}
		if o := h.outcome(d, &meta.Make{Parent: toDir, Name: toName, Mode: made.mode, Target: made.data, Excl: true}); o.Err == nil {
			attr := o.Result.(*meta.EntryResult).Attr
			made.ino, made.born = attr.Ino, attr.Btime
			d.files[to] = &made
		}
	case n == 5 && h.try(d, &meta.Link{Ino: ino, Parent: toDir, Name: toName}):
		d.files[to] = f
	case n < 8 && h.try(d, &meta.Rename{OldParent: parent, OldName: path.Base(p), NewParent: toDir, NewName: toName}):
		d.files.rename(p, to)
	case n == 8 && h.serial%2 == 0 && h.removeForgotten(d, p):
		d.files.remove(p)
	case n == 8 && (h.try(d, &meta.Unlink{Parent: parent, Name: path.Base(p)}) || h.try(d, &meta.Rmdir{Parent: parent, Name: path.Base(p)})):
		d.files.remove(p)
	case f.mode&meta.ModeType == meta.ModeSymlink:
	case n == 9 && h.try(d, &meta.SetAttr{Ino: ino, Set: meta.SetMode, Mode: f.mode&meta.ModePerm ^ 0o020}):
		f.mode ^= 0o020
	case n == 10:
		value := h.text(pick(h.r, []int{5, 2000}))
		if h.try(d, &meta.SetXattr{Ino: ino, Name: modelXattr, Value: []byte(value)}) {
			f.xattr = value
		}
	case !f.isDir() && n < 14:
		h.cloneInto(d, f, ino)
	case !f.isDir():
		h.changeContent(d, f, ino)
	}
}

// removeForgotten removes a file or an empty directory with a log record that also deletes it, unless it has another name.
func (h *scenario) removeForgotten(d *modelDrive, p string) bool {
	if p == "/" || slices.ContainsFunc(d.files.paths(), func(other string) bool { return path.Dir(other) == p }) {
		return false
	}
	parent := h.ino(d, path.Dir(p))
	record := meta.LogRecord{Now: h.now(), Op: &meta.Unlink{Parent: parent, Name: path.Base(p)}, Forgotten: h.ino(d, p)}
	if d.files[p].isDir() {
		record.Op = &meta.Rmdir{Parent: parent, Name: path.Base(p)}
	}
	s, err := FindSession(h.view(), d.session.Session)
	h.must(err)
	if o := h.apply(Item{Session: s.ID, Epoch: s.Epoch, First: s.LastLogSeq + 1, Records: []meta.LogRecord{record}})[0]; o.Err != nil {
		h.t.Fatal(o.Err)
	}
	res, err := h.space(d).Read(h.view(), &meta.GetAttr{Ino: record.Forgotten})
	if errs.Is(err, errs.Stale) {
		h.counts["forgotten"]++
		return true
	}
	h.must(err)
	if res.(*meta.AttrResult).Attr.Nlink == 0 {
		h.t.Fatalf("%s has become an orphan", p)
	}
	return true
}

func (h *scenario) changeContent(d *modelDrive, f *copiedFile, ino meta.Ino) {
	off, data := h.r.IntN(6000), h.text(1+h.r.IntN(3000))
	switch n := h.r.IntN(120); {
	case n == 0: // enough extents for a trim, and for a patch of several pages
		for i := range 10 {
			h.scatter(d, f, ino, 6000+256*i, 128)
		}
	case n < 12:
		h.scatter(d, f, ino, off, 20)
	case n < 36:
		size := off * h.r.IntN(2)
		if h.try(d, &meta.SetAttr{Ino: ino, Set: meta.SetSize, Size: uint64(size)}) {
			f.resize(size, h.serial)
		}
	default:
		op := inline(ino, uint64(off), data)
		if n < 90 {
			op.Blocks = []meta.NewBlock{h.newBlock(data)}
			op.Extents[0] = meta.Extent{Kind: meta.ExtentBlock, Off: uint64(off), Len: uint32(len(data)), Block: op.Blocks[0].ID}
		}
		if h.try(d, op) {
			f.write(off, data, h.serial)
		}
	}
}

// cloneInto copies a range of a file with content, which may be f itself.
func (h *scenario) cloneInto(d *modelDrive, f *copiedFile, ino meta.Ino) {
	sources := slices.DeleteFunc(d.files.paths(), func(p string) bool { return d.files[p].data == "" })
	if len(sources) == 0 {
		return
	}
	p := pick(h.r, sources)
	data := d.files[p].data
	from, to := h.r.IntN(len(data)), h.r.IntN(6000)
	op := &meta.Clone{Ino: ino, Off: uint64(to), Len: 1 + h.r.Uint64N(9000), Source: h.ino(d, p), SourceOff: uint64(from)}
	if o := h.outcome(d, op); o.Err == nil {
		f.write(to, data[from:][:o.Result.(*meta.AttrResult).Off-op.Off], h.serial)
	}
}

// scatter writes every second byte of a range.
func (h *scenario) scatter(d *modelDrive, f *copiedFile, ino meta.Ino, off, n int) {
	data := h.text(n)
	op := &meta.Write{Ino: ino, Blocks: []meta.NewBlock{h.newBlock(data)}}
	for i := range n {
		op.Extents = append(op.Extents, meta.Extent{Kind: meta.ExtentBlock, Off: uint64(off + 2*i), Len: 1, Block: op.Blocks[0].ID, BlockOff: uint32(i)})
	}
	if h.try(d, op) {
		for i := range n {
			f.write(off+2*i, data[i:i+1], h.serial)
		}
	}
}

// compact publishes the copy that the last call made, however old, and copies another file.
func (h *scenario) compact(d *modelDrive) {
	if h.relocation != nil && h.internal(h.relocation).Err == nil {
		h.counts["relocation"]++
	}
	h.relocation = nil
	p := pick(h.r, d.files.paths())
	plan, err := h.space(d).PlanCompaction(h.view(), h.ino(d, p), 0, meta.MaxSize, func(uint64) tree.Policy {
		return tree.Policy{LivePercent: 1000, PackBefore: math.MaxInt64}
	})
	if errs.Is(err, errs.Again) || err == nil && len(plan.Extents) == 0 {
		return
	}
	h.must(err)
	b := h.newBlock(d.files[p].data)
	h.do(&ReserveBlocks{tree.Reservation{Blocks: []tree.ReservedBlock{{ID: b.ID, Epoch: b.Epoch, Len: b.Len}}}})
	h.relocation = &Relocate{Drive: d.id, Blocks: []tree.Relocation{{Block: b, Moves: []tree.Move{{Ino: plan.Ino, Version: plan.Version, Len: b.Len}}}}}
}

// read returns all files of a space, and their modification times.
func (h *scenario) read(s tree.Space) (files directoryCopy, times map[string]int64) {
	v := h.view()
	ask := func(op meta.Op) meta.Result {
		res, err := s.Read(v, op)
		h.must(err)
		return res
	}
	files, times = directoryCopy{}, map[string]int64{}
	byIno := map[meta.Ino]*copiedFile{}
	var visit func(string, meta.Attr)
	visit = func(p string, a meta.Attr) {
		f := cmp.Or(byIno[a.Ino], &copiedFile{mode: a.Mode, ino: a.Ino, born: a.Btime})
		files[p], byIno[a.Ino], times[p] = f, f, a.Mtime
		if a.Xattrs {
			f.xattr = string(ask(&meta.GetXattr{Ino: a.Ino, Name: modelXattr}).(*meta.BytesResult).Data)
		}
		switch {
		case a.IsDir():
			for _, e := range ask(&meta.ReadDir{Dir: a.Ino, Plus: true}).(*meta.DirResult).Entries {
				visit(path.Join(p, e.Name), e.Attr)
			}
		case a.IsRegular():
			data := make([]byte, a.Size)
			for _, e := range ask(&meta.ReadMap{Ino: a.Ino, Len: a.Size}).(*meta.MapResult).Extents {
				copy(data[e.Off:][:e.Len], cmp.Or(string(e.Inline), h.blocks[e.Block])[e.BlockOff:])
			}
			f.data = string(data)
		default:
			f.data = string(ask(&meta.Readlink{Ino: a.Ino}).(*meta.BytesResult).Data)
		}
	}
	visit("/", ask(&meta.GetAttr{Ino: meta.RootIno}).(*meta.AttrResult).Attr)
	return files, times
}

// wantFiles compares a space with its model. It returns the model with the hard links of the space.
func (h *scenario) wantFiles(s tree.Space, want directoryCopy) directoryCopy {
	h.t.Helper()
	got, _ := h.read(s)
	for p, f := range got {
		f.writer = cmp.Or(want[p], f).writer
	}
	for p, kind := range want.diff(got) {
		h.t.Fatalf("layer %d, pin %d: %s is %s: %v, want %v", s.Layer, s.Pin, p, kind, got[p], want[p])
	}
	if names := want.splitLink(got); names != nil {
		h.t.Fatalf("layer %d, pin %d: %q are separate files", s.Layer, s.Pin, names)
	}
	h.must(s.Check(h.view(), h.problem))
	return got
}
