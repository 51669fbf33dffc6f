package drivetar

import (
	"archive/tar"
	"context"
	"io"

	"golang.org/x/sync/errgroup"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// batch makes the contents of many files durable together, and then gives the files their names.
type batch struct {
	tree    *pathfs.Tree // holds the drafts
	entries []*incoming
	names   map[string]bool // of the entries
	bytes   int64
	left    []*directory // get their attributes after the entries, which would change their times
}

// incoming is a file or a link that has no name yet.
type incoming struct {
	header *tar.Header
	place  pathfs.Place
	linkTo string // for a hard link
	data   []byte // of a small file
	draft  *pathfs.Draft
}

func (e *incoming) isFile() bool { return e.linkTo == "" && e.header.Typeflag != tar.TypeSymlink }

type directory struct {
	tree   *pathfs.Tree // holds it
	attr   meta.Attr
	path   string
	header *tar.Header // nil keeps its attributes
}

func newBatch(t *pathfs.Tree) *batch { return &batch{tree: t.Sub(), names: map[string]bool{}} }

func (b *batch) isFull() bool {
	return len(b.entries)+len(b.left) >= batchEntries || b.bytes >= batchBytes
}

func (b *batch) release() {
	b.tree.Release()
	for _, d := range b.left {
		d.tree.Release()
	}
	*b = *newBatch(b.tree)
}

func (b *batch) add(ctx context.Context, e *incoming, content io.Reader) (err error) {
	b.entries, b.names[e.place.Path] = append(b.entries, e), true
	b.bytes += int64(len(e.header.Linkname))
	if !e.isFile() {
		return nil
	}
	b.bytes += e.header.Size
	if e.header.Size <= smallFile {
		e.data = make([]byte, e.header.Size)
		_, err = io.ReadFull(content, e.data)
	} else if e.draft, err = b.tree.Create(ctx, e.place, pathfs.Replace); err == nil {
		_, err = pathfs.WriteFrom(ctx, e.draft.File, 0, content)
	}
	return err
}

// commit does not wait until the names are durable.
func (b *batch) commit(ctx context.Context) error {
	defer b.release()
	if err := b.eachFile(ctx, b.fill); err != nil {
		return err
	}
	if err := b.tree.Flush(ctx); err != nil {
		return err
	}
	if err := b.eachFile(ctx, b.name); err != nil {
		return err
	}
	for _, e := range b.entries { // in order, because a hard link needs its file
		if !e.isFile() {
			if err := b.link(ctx, e); err != nil {
				return err
			}
		}
	}
	for _, d := range b.left {
		if d.header != nil {
			if err := b.tree.Do(ctx, attrsOf(d.attr.Ino, d.header)); err != nil {
				return err
			}
		}
	}
	return nil
}

func (b *batch) eachFile(ctx context.Context, step func(context.Context, *incoming) error) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(workers)
	for _, e := range b.entries {
		if e.isFile() {
			group.Go(func() error { return step(ctx, e) })
		}
	}
	return group.Wait()
}

func (b *batch) fill(ctx context.Context, e *incoming) (err error) {
	if e.draft == nil {
		if e.draft, err = b.tree.Create(ctx, e.place, pathfs.Replace); err != nil {
			return err
		}
		if err := e.draft.Write(ctx, e.data, 0); err != nil {
			return err
		}
	}
	return b.tree.Do(ctx, attrsOf(e.draft.Ino(), e.header))
}

func (b *batch) name(ctx context.Context, e *incoming) error {
	_, err := b.tree.CommitBuffered(ctx, e.draft, e.place, pathfs.Replace)
	return err
}

func (b *batch) link(ctx context.Context, e *incoming) error {
	old, err := b.tree.At(ctx, e.place)
	if err != nil && !errs.Is(err, errs.NotExist) {
		return err
	} else if old.IsDir() {
		return b.tree.CheckType(ctx, e.place.Path, old, meta.ModeRegular)
	}
	if e.linkTo == "" {
		return b.tree.AddOrReplace(ctx, e.place, func(p pathfs.Place) (meta.Ino, error) {
			a, err := b.tree.Add(ctx, p, meta.ModeSymlink|0o777, e.header.Linkname)
			if err != nil {
				return 0, err
			}
			return a.Ino, b.tree.Do(ctx, attrsOf(a.Ino, e.header))
		})
	}
	file, err := b.tree.Resolve(ctx, e.linkTo)
	if errs.Is(err, errs.NotExist) || err == nil && file.IsDir() {
		return errs.Invalidf("%.300q is a hard link to %.300q, which is not an earlier file of the archive", e.header.Name, e.header.Linkname)
	} else if err != nil || file.Ino == old.Ino {
		return err
	}
	return b.tree.AddOrReplace(ctx, e.place, func(p pathfs.Place) (meta.Ino, error) {
		return file.Ino, b.tree.Do(ctx, &meta.Link{Ino: file.Ino, Parent: p.Dir.Ino, Name: p.Name})
	})
}

func attrsOf(ino meta.Ino, h *tar.Header) *meta.SetAttr {
	op := &meta.SetAttr{Ino: ino, Set: meta.SetMtime | meta.SetMode, Mode: uint32(h.Mode) & meta.ModePerm, Mtime: h.ModTime.UnixNano()}
	if h.Typeflag == tar.TypeSymlink {
		op.Set = meta.SetMtime
	} else if h.Typeflag != tar.TypeDir { // owners are not kept, so the program would run as somebody else
		op.Mode &^= meta.ModeSetuid | meta.ModeSetgid
	}
	return op
}
