package gitrepo

import (
	"bufio"
	"bytes"
	"compress/zlib"
	"context"
	"crypto/sha1"
	"encoding/binary"
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/go-git/go-git/v5/plumbing"
	"golang.org/x/sync/errgroup"

	"agentdrive/internal/errs"
)

// smallObject is the size up to which an object is read into memory, so that many can be read at once.
const smallObject = 1 << 20

const lfsPointer = "version https://git-lfs.github.com/spec/"

func changed(name string) error {
	return errs.E("", errs.Again, fmt.Sprintf("%q changed while it was read", name), nil).WithHint("try again, or use a snapshot of the drive")
}

// with calls use for an object of the working tree or the repository.
func (x *Export) with(ctx context.Context, id ID, use func(stream) error) error {
	if c, ok := x.work.trees[id]; ok {
		return use(c.stream())
	} else if f, ok := x.work.blobs[id]; ok {
		return x.work.withContent(ctx, f, use)
	}
	return x.repo.with(ctx, id, use)
}

// eachObject calls do for the objects of the export, several at a time.
func (x *Export) eachObject(ctx context.Context, do func(context.Context, *exported) error) error {
	tasks, inner := errgroup.WithContext(ctx)
	tasks.SetLimit(readers)
	for i := range x.objects {
		tasks.Go(func() error { return do(inner, &x.objects[i]) })
	}
	return tasks.Wait()
}

// checkObjects drops the objects that the repository lacks, since a pack starts with their number. It also names LFS objects.
func (x *Export) checkObjects(ctx context.Context) error {
	err := x.eachObject(ctx, func(ctx context.Context, o *exported) error {
		if _, isFile := x.work.blobs[o.id]; isFile {
			return nil
		}
		err := x.with(ctx, o.id, func(s stream) error {
			start, err := io.ReadAll(io.LimitReader(s, int64(len(lfsPointer))))
			if err != nil {
				return damaged("the object "+o.id.String(), err)
			} else if string(start) == lfsPointer {
				x.notes.add(fmt.Sprintf("the LFS object of %q", o.path))
			}
			return nil
		})
		if err == errNoObject {
			o.id, err = ID{}, nil
		}
		return err
	})
	x.objects = slices.DeleteFunc(x.objects, func(o exported) bool { return o.id.IsZero() })
	return err
}

// WritePack writes the objects in the format of gitformat-pack(5), without deltas. The encoder of go-git would hold them all in memory.
func (x *Export) WritePack(ctx context.Context, w io.Writer) error {
	sum := sha1.New()
	out := bufio.NewWriterSize(io.MultiWriter(w, sum), 64<<10)
	_, _ = out.Write(binary.BigEndian.AppendUint32([]byte("PACK\x00\x00\x00\x02"), uint32(len(x.objects)))) // Flush reports errors
	var writing sync.Mutex
	compressor, _ := zlib.NewWriterLevel(out, zlib.BestSpeed) // the level is valid
	err := x.eachObject(ctx, func(ctx context.Context, o *exported) error {
		return x.with(ctx, o.id, func(s stream) error {
			if s.size <= smallObject {
				data, err := io.ReadAll(io.LimitReader(s, s.size))
				if err != nil {
					return x.unreadable(*o, err)
				}
				s.Reader = bytes.NewReader(data)
			}
			writing.Lock()
			defer writing.Unlock()
			// The header is the size as a varint, with the type in place of the first byte's three highest bits.
			_, _ = out.Write(binary.AppendUvarint(nil, uint64(s.size)>>4<<7|uint64(s.kind)<<4|uint64(s.size)&15))
			compressor.Reset(out)
			hasher := plumbing.NewHasher(s.kind, s.size)
			_, err := io.CopyN(compressor, io.TeeReader(s, hasher), s.size)
			if err := compressor.Close(); err != nil {
				return err
			} else if _, err := out.Write(nil); err != nil { // a failure of w
				return err
			}
			if err != nil || hasher.Sum() != o.id {
				return x.unreadable(*o, err)
			}
			return nil
		})
	})
	if err != nil {
		return err
	} else if err := out.Flush(); err != nil {
		return err
	}
	_, err = w.Write(sum.Sum(nil))
	return err
}

func (x *Export) unreadable(o exported, err error) error {
	if _, isFile := x.work.blobs[o.id]; isFile && errs.KindOf(err) == errs.Other {
		return changed(o.path)
	}
	return damaged("the object "+o.id.String(), err)
}
