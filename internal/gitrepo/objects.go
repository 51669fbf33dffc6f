package gitrepo

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"path"
	"strings"
	"sync"

	"github.com/go-git/go-git/v5/plumbing"
	"github.com/go-git/go-git/v5/plumbing/format/idxfile"
	"github.com/go-git/go-git/v5/plumbing/format/objfile"
	"github.com/go-git/go-git/v5/plumbing/format/packfile"
	"github.com/go-git/go-git/v5/plumbing/object"
)

// Limits on the memory for a repository.
const (
	maxObject  = 128 << 20 // a tree, a commit, or a blob that is stored as a delta; other blobs are streamed
	maxDeltas  = 4095      // in one chain, as in git
	maxIndexes = 256 << 20 // of all packs
	maxCached  = 32 << 20  // bases of deltas
)

// errNoObject is not always damage: a shallow or partial clone lacks objects, and so does a clone with alternates.
var errNoObject = errors.New("missing object")

// objects reads loose and packed objects. Safe for concurrent use.
type objects struct {
	ctx context.Context // for the packs, which stay open between calls
	fs  FS
	dir string

	mu     sync.Mutex
	packs  []*pack // nil until an object is needed
	bases  map[packPlace]content
	cached int
}

type pack struct {
	file    File
	index   *idxfile.MemoryIndex
	scanner *packfile.Scanner
}

type packPlace struct {
	*pack
	offset int64
}

// content is an object in memory.
type content struct {
	kind plumbing.ObjectType
	data []byte
}

// stream is an object that can be read once.
type stream struct {
	kind plumbing.ObjectType
	size int64
	io.Reader
}

func (c content) stream() stream { return stream{c.kind, int64(len(c.data)), bytes.NewReader(c.data)} }

func (o *objects) close() {
	for _, p := range o.packs {
		p.file.Close()
	}
}

// with calls use for an object, or fails with errNoObject.
func (o *objects) with(ctx context.Context, id ID, use func(stream) error) (err error) {
	defer func() { // on a goroutine of ours, a panic of a decoder would end a whole server
		if p := recover(); p != nil {
			err = damaged("the object "+id.String(), fmt.Errorf("%v", p))
		}
	}()
	if err := ctx.Err(); err != nil {
		return err
	} else if id.IsZero() {
		return errNoObject
	}
	if s, err := o.packed(ctx, id); err == nil {
		return use(s)
	} else if err != errNoObject {
		return damaged("the object "+id.String(), err)
	}
	f, err := o.fs.Open(ctx, path.Join(o.dir, id.String()[:2], id.String()[2:]))
	if isMissing(err) {
		return errNoObject
	} else if err != nil {
		return err
	}
	defer f.Close()
	raw := f.Section(ctx, 0, f.Stat().Size)
	defer raw.Close()
	r, err := objfile.NewReader(raw)
	if err != nil {
		return damaged("the object "+id.String(), err)
	}
	defer r.Close()
	kind, size, err := r.Header()
	if err != nil || size < 0 {
		return damaged("the object "+id.String(), err)
	}
	return use(stream{kind, size, r})
}

func (o *objects) loadPacks(ctx context.Context) error {
	o.packs = []*pack{}
	entries, err := list(ctx, o.fs, path.Join(o.dir, "pack"))
	var total uint64
	for _, e := range entries {
		name, isIndex := strings.CutSuffix(path.Join(o.dir, "pack", e.Name), ".idx")
		if !isIndex {
			continue
		} else if total += e.Size; total > maxIndexes {
			return tooLarge("the list of packed objects")
		}
		data, err := readFile(ctx, o.fs, name+".idx")
		if err != nil {
			return err
		}
		p := &pack{index: idxfile.NewMemoryIndex()}
		if p.file, err = o.fs.Open(ctx, name+".pack"); isMissing(err) {
			continue
		} else if err != nil {
			return err
		}
		p.scanner, o.packs = newScanner(o.ctx, p.file), append(o.packs, p)
		const lastCount, entrySize = 8 + 255*4, 28 // the decoder allocates what the count says
		if len(data) < lastCount+4 || int(binary.BigEndian.Uint32(data[lastCount:])) > len(data)/entrySize {
			return io.ErrUnexpectedEOF
		} else if err := idxfile.NewDecoder(bytes.NewReader(data)).Decode(p.index); err != nil {
			return err
		}
	}
	return err
}

func (o *objects) packed(ctx context.Context, id ID) (stream, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.packs == nil {
		if err := o.loadPacks(ctx); err != nil {
			return stream{}, err
		}
	}
	for _, p := range o.packs {
		offset, err := p.index.FindOffset(id)
		if err != nil {
			continue
		}
		h, err := p.scanner.SeekObjectHeader(offset)
		if err != nil {
			return stream{}, err
		} else if h.Type.IsDelta() || h.Length <= smallObject {
			c, err := o.unpack(ctx, packPlace{p, offset})
			return c.stream(), err
		}
		own := newScanner(ctx, p.file) // is read without the lock
		if _, err := own.SeekObjectHeader(offset); err != nil {
			return stream{}, err
		}
		r, err := own.ReadObject()
		return stream{h.Type, h.Length, r}, err
	}
	return stream{}, errNoObject
}

// unpack follows a chain of deltas to its base, and applies them one at a time.
func (o *objects) unpack(ctx context.Context, at packPlace) (content, error) {
	var chain []int64
	c, isCached := o.bases[at]
	for !isCached {
		h, err := at.scanner.SeekObjectHeader(at.offset)
		if err != nil {
			return c, err
		}
		if chain = append(chain, at.offset); len(chain) > maxDeltas+1 {
			return c, errors.New("a cycle of deltas")
		} else if !h.Type.IsDelta() {
			break
		} else if h.Type == plumbing.OFSDeltaObject {
			at.offset = h.OffsetReference
		} else if at.offset, err = at.index.FindOffset(h.Reference); err != nil {
			return c, err
		}
		c, isCached = o.bases[at]
	}
	for i := len(chain) - 1; i >= 0 && ctx.Err() == nil; i-- {
		var err error
		at.offset = chain[i]
		if c, err = at.apply(c); err != nil {
			return c, err
		}
		if o.cached += len(c.data); o.cached > maxCached || o.bases == nil {
			o.bases, o.cached = map[packPlace]content{}, len(c.data)
		}
		o.bases[at] = c
	}
	return c, ctx.Err()
}

// apply reads the object at a place. base matters only if that object is a delta.
func (at packPlace) apply(base content) (content, error) {
	h, err := at.scanner.SeekObjectHeader(at.offset)
	if err != nil {
		return base, err
	} else if h.Length > maxObject {
		return base, tooLarge("a packed object")
	}
	var data bytes.Buffer
	if _, _, err := at.scanner.NextObject(&data); err != nil || !h.Type.IsDelta() {
		return content{h.Type, data.Bytes()}, err
	}
	sizes := bytes.NewReader(data.Bytes())
	_, _ = binary.ReadUvarint(sizes) // that of the base; PatchDelta checks it
	if size, err := binary.ReadUvarint(sizes); err != nil {
		return base, err
	} else if size > maxObject {
		return base, tooLarge("a packed object")
	}
	base.data, err = packfile.PatchDelta(base.data, data.Bytes())
	return base, err
}

func newScanner(ctx context.Context, f File) *packfile.Scanner {
	return packfile.NewScanner(io.NewSectionReader(&windowReader{ctx: ctx, file: f}, 0, int64(f.Stat().Size)))
}

// windowReader keeps a part of a file, because a scanner reads in small pieces and each read can be a round trip.
type windowReader struct {
	ctx    context.Context
	file   File
	start  int64
	window []byte
}

func (w *windowReader) ReadAt(p []byte, off int64) (n int, _ error) {
	const windowSize = 128 << 10
	for n < len(p) {
		if off < w.start || off >= w.start+int64(len(w.window)) {
			w.start = off - off%windowSize
			w.window = make([]byte, min(windowSize, w.file.Stat().Size-uint64(w.start)))
			r := w.file.Section(w.ctx, uint64(w.start), uint64(len(w.window)))
			_, err := io.ReadFull(r, w.window)
			r.Close()
			if err != nil {
				w.window = nil
				return n, err
			}
		}
		copied := copy(p[n:], w.window[off-w.start:])
		n, off = n+copied, off+int64(copied)
	}
	return n, nil
}

// read returns a whole object. It checks the object's name, so trees and commits can have no cycles.
func (o *objects) read(ctx context.Context, id ID, kind plumbing.ObjectType) (c content, _ error) {
	err := o.with(ctx, id, func(s stream) error {
		if s.kind != kind {
			return errNoObject
		} else if s.size > maxObject {
			return tooLarge("the object " + id.String())
		}
		data, err := io.ReadAll(io.LimitReader(s, s.size))
		c = content{s.kind, data}
		if err != nil || plumbing.ComputeHash(s.kind, data) != id {
			return damaged("the object "+id.String(), err)
		}
		return nil
	})
	return c, err
}

// decode leaves its result as it is if the object is missing or has another type, as when a blob is listed among commits.
func (o *objects) decode(ctx context.Context, id ID, result object.Object) error {
	c, err := o.read(ctx, id, result.Type())
	if err == errNoObject {
		return nil
	} else if err != nil {
		return err
	}
	return c.decode(result)
}

func (c content) decode(result object.Object) error {
	var encoded plumbing.MemoryObject
	encoded.SetType(c.kind)
	_, _ = encoded.Write(c.data) // memory does not fail
	if err := result.Decode(&encoded); err != nil {
		return damaged("the object "+encoded.Hash().String(), err)
	}
	return nil
}

// commit is zero for a missing commit.
type commit struct {
	tree    ID
	parents []ID
}

func (o *objects) commit(ctx context.Context, id ID) (commit, error) {
	var c object.Commit
	err := o.decode(ctx, id, &c)
	return commit{c.TreeHash, c.ParentHashes}, err
}
