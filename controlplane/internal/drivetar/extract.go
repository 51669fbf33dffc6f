package drivetar

import (
	"archive/tar"
	"bufio"
	"context"
	"fmt"
	"io"
	"path"
	"strings"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
)

// Extracted is the result of an upload.
type Extracted struct {
	Files uint64 `json:"files" doc:"Files and links, without directories"`
	Bytes uint64 `json:"bytes"`
}

// Extract writes an archive below the clean path target, and returns when all of it is durable. After an
// error, some files may have been written, but each file is whole. Without force, it fails with errs.Exist
// at a .git that the drive already has, because older refs would take commits off their branches.
func Extract(ctx context.Context, t *pathfs.Tree, target string, from io.Reader, force bool) (Extracted, error) {
	t = t.Sub()
	defer t.Release()
	t.Inherit = pathfs.InheritACL
	root, err := t.Resolve(ctx, "/")
	if err != nil {
		return Extracted{}, err
	}
	x := &extraction{
		tree: t, target: target, force: force, newRepositories: map[string]bool{},
		in: tar.NewReader(endless{bufio.NewReaderSize(from, 64<<10)}), open: []*directory{{tree: t.Sub(), attr: root, path: "/"}},
		batch: newBatch(t),
	}
	defer x.release()
	if err := x.run(ctx); err != nil {
		return Extracted{}, err
	}
	return x.result, t.Flush(ctx)
}

// endless makes the end of the input an error. Package tar stops reading at an archive's end marker,
// but it also accepts an input that ends between two entries.
type endless struct{ io.Reader }

func (r endless) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if n > 0 {
		return n, nil
	} else if err != nil {
		return 0, errs.E("", errs.Invalid, "the archive was cut off, or is not an uncompressed tar", err).WithHint("repeat the upload")
	}
	return 0, nil
}

type extraction struct {
	tree   *pathfs.Tree
	target string
	force  bool
	in     *tar.Reader
	open   []*directory // from the drive's root to the directory of the last entry
	batch  *batch
	result Extracted

	newRepositories map[string]bool // each .git that the archive has created
}

func (x *extraction) release() {
	x.batch.release()
	for _, d := range x.open {
		d.tree.Release()
	}
}

func (x *extraction) run(ctx context.Context) error {
	for {
		h, err := x.in.Next()
		if err == io.EOF {
			break
		} else if errs.Is(err, errs.Other) {
			return errs.E("", errs.Invalid, "the body is not a valid tar archive", err).WithHint("send it uncompressed")
		} else if err != nil {
			return err
		}
		// A batch keeps its headers, whose strings may be parts of a megabyte of extended records.
		h = &tar.Header{Typeflag: h.Typeflag, Name: strings.Clone(h.Name), Linkname: strings.Clone(h.Linkname), Size: h.Size, Mode: h.Mode, ModTime: h.ModTime}
		if err := x.add(ctx, h); err != nil {
			return err
		}
		if x.batch.isFull() {
			if err := x.batch.commit(ctx); err != nil {
				return err
			}
		}
	}
	if _, err := x.enter(ctx, x.target, nil); err != nil { // which leaves the last directories
		return err
	}
	return x.batch.commit(ctx)
}

// pathOf returns the path in the drive of a name in the archive.
func (x *extraction) pathOf(name string) (string, error) {
	clean, err := pathfs.Clean(x.target + "/" + name)
	if err != nil {
		return "", errs.Invalidf(`the archive has the name %.300q; a path must stay within 4096 bytes, and each part within 255, without ".."`, name)
	}
	return clean, nil
}

func (x *extraction) add(ctx context.Context, h *tar.Header) error {
	name, err := x.pathOf(h.Name)
	switch {
	case err != nil:
		return err
	case h.Typeflag == tar.TypeXGlobalHeader: // git archive puts the commit's id there
		return nil
	case name == x.target && h.Typeflag == tar.TypeDir: // the target keeps its mode, as with cp
		return nil
	case name == x.target:
		return errs.Invalidf("the archive has a file without a name")
	case h.Typeflag == tar.TypeDir:
		d, err := x.enter(ctx, name, h)
		if err == nil {
			d.header = h
		}
		return err
	}
	d, err := x.enter(ctx, path.Dir(name), nil)
	if err != nil {
		return err
	}
	e := &incoming{header: h, place: pathfs.Place{Dir: d.attr, Name: path.Base(name), Path: name}}
	if err := x.admit(ctx, e.place); err != nil {
		return err
	}
	switch h.Typeflag {
	case tar.TypeReg, tar.TypeGNUSparse:
		x.result.Bytes += uint64(h.Size)
	case tar.TypeLink:
		if e.linkTo, err = x.pathOf(h.Linkname); err != nil {
			return err
		}
	case tar.TypeSymlink:
	default:
		return errs.Invalidf("%.300q is a device or a named pipe; leave it out of the archive", h.Name)
	}
	x.result.Files++
	return x.batch.add(ctx, e, x.in)
}

// admit refuses a .git that was there before the upload. It also commits an earlier entry of the same name.
func (x *extraction) admit(ctx context.Context, p pathfs.Place) error {
	if x.batch.names[p.Path] {
		if err := x.batch.commit(ctx); err != nil {
			return err
		}
	}
	if x.force || p.Name != ".git" || x.newRepositories[p.Path] {
		return nil
	}
	_, err := x.batch.tree.At(ctx, p)
	if err == nil {
		return errs.E("", errs.Exist, fmt.Sprintf("%.300q exists, and overwriting it could take commits off their branches", p.Path), nil).
			WithHint("leave .git out of the upload, or set force")
	} else if !errs.Is(err, errs.NotExist) {
		return err
	}
	x.newRepositories[p.Path] = true
	return nil
}

// enter makes name the last open directory, and creates what is missing of the path. h is its header, or nil.
func (x *extraction) enter(ctx context.Context, name string, h *tar.Header) (*directory, error) {
	for {
		d := x.open[len(x.open)-1]
		if d.path == name {
			return d, nil
		}
		rest, below := strings.CutPrefix(name, strings.TrimSuffix(d.path, "/")+"/")
		if !below {
			x.open, x.batch.left = x.open[:len(x.open)-1], append(x.batch.left, d)
			continue
		}
		step, _, _ := strings.Cut(rest, "/")
		p := pathfs.Place{Dir: d.attr, Name: step, Path: path.Join(d.path, step)}
		err := x.admit(ctx, p)
		if err != nil {
			return nil, err
		}
		perm := pathfs.ModeIn(d.attr, x.tree.DirMode)
		if h != nil && p.Path == name { // a private directory is private from the start
			perm = uint32(h.Mode) & 0o777
		}
		next := &directory{tree: x.tree.Sub(), path: p.Path}
		x.open = append(x.open, next)
		if next.attr, err = next.tree.EnsureDir(ctx, p, perm); err != nil {
			return nil, err
		}
	}
}
