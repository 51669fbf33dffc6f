// Package statestore keeps the saved state of sandboxes in the cluster.
//
// Each owner has a hidden workspace of volumes. One holds a compressed stream, the others
// are forks of a sandbox's volumes. The cluster frees a block with its last user.
package statestore

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"time"

	"github.com/klauspost/compress/s2"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
	"agentdrive/volumes"
)

const (
	streamVolume = "stream"
	// streamOffset leaves room for the stream's length, a big-endian uint64.
	streamOffset = 4096
	closeTimeout = 10 * time.Second
)

// Store implements node.StateStore.
type Store struct{ Catalog *volumes.Catalog }

var _ node.StateStore = Store{}

// Ref names a volume of an owner.
func Ref(owner, name string) volumes.Ref {
	return volumes.Ref{Workspace: volumes.HiddenWorkspace("saved-" + owner), Name: name}
}

// Write implements node.StateStore.
func (s Store) Write(ctx context.Context, owner string, write func(io.Writer) error) (size int64, err error) {
	ref := Ref(owner, streamVolume)
	if err := s.remove(ctx, ref); err != nil {
		return 0, err
	}
	_, err = s.Catalog.Create(ctx, ref, volumes.Meta{}, volumes.Spec{Size: volumes.MaxSize}, func(d *volumes.Disk) error {
		out := io.NewOffsetWriter(diskIO{ctx, d}, streamOffset)
		compressed := s2.NewWriter(out, s2.WriterConcurrency(2))
		if err := errors.Join(write(compressed), compressed.Close()); err != nil {
			return err
		}
		size, _ = out.Seek(0, io.SeekCurrent) // cannot fail
		return d.Write(ctx, binary.BigEndian.AppendUint64(nil, uint64(size)), 0)
	})
	if ranOutOfSpace(err) { // the disk's own error is about a volume
		return 0, errs.E("", errs.NoSpace, "the cluster has no space for the sandbox's state", err)
	}
	return size, err
}

func ranOutOfSpace(err error) bool {
	e, ok := errors.AsType[*errs.Error](err)
	return ok && (e.Kind == errs.NoSpace || ranOutOfSpace(e.Err))
}

// Read implements node.StateStore.
func (s Store) Read(ctx context.Context, owner string, read func(io.Reader) error) error {
	return s.read(ctx, owner, streamVolume, read)
}

// ReadShared is Read for concurrent readers, each with a name of its own.
func (s Store) ReadShared(ctx context.Context, owner, reader string, read func(io.Reader) error) error {
	fork := Ref(owner, "reader-"+reader)
	if err := s.remove(ctx, fork); err != nil {
		return err
	}
	if _, _, err := s.Catalog.Fork(ctx, Ref(owner, streamVolume), fork, volumes.ForkOptions{}); err != nil {
		return err
	}
	return errors.Join(s.read(ctx, owner, fork.Name, read), s.remove(ctx, fork))
}

func (s Store) read(ctx context.Context, owner, volume string, read func(io.Reader) error) (err error) {
	// A holder can only be a reader that crashed.
	d, err := s.Catalog.Open(ctx, Ref(owner, volume), volumes.OpenOptions{Holder: "a starting sandbox", Steal: true})
	if errs.Is(err, errs.NotExist) || errs.Is(err, errs.Busy) {
		return errs.E("", errs.NotExist, "the saved state of "+owner+" is missing or incomplete", nil)
	} else if err != nil {
		return err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
		defer cancel()
		err = errors.Join(err, d.Close(ctx))
	}()
	var size [8]byte
	if err := d.Read(ctx, size[:], 0); err != nil {
		return err
	}
	return read(s2.NewReader(io.NewSectionReader(diskIO{ctx, d}, streamOffset, int64(binary.BigEndian.Uint64(size[:])))))
}

// Delete implements node.StateStore.
func (s Store) Delete(ctx context.Context, owner string) error {
	all, err := s.Catalog.List(ctx, Ref(owner, "").Workspace)
	for _, v := range all {
		err = errors.Join(err, s.remove(ctx, v.Ref))
	}
	return err
}

func (s Store) remove(ctx context.Context, ref volumes.Ref) error {
	if _, err := s.Catalog.Delete(ctx, ref, true); !errs.Is(err, errs.NotExist) {
		return err
	}
	return nil
}

// diskIO adapts a disk to io.ReaderAt and io.WriterAt.
type diskIO struct {
	ctx  context.Context
	disk *volumes.Disk
}

func (d diskIO) ReadAt(p []byte, off int64) (int, error) {
	if err := d.disk.Read(d.ctx, p, uint64(off)); err != nil {
		return 0, err
	}
	return len(p), nil
}

func (d diskIO) WriteAt(p []byte, off int64) (int, error) {
	if err := d.disk.Write(d.ctx, p, uint64(off)); err != nil {
		return 0, err
	}
	return len(p), nil
}
