package volumes

import (
	"context"
)

// ForkOptions describe a fork.
type ForkOptions struct {
	At      string // a snapshot; "" is the present state
	Meta    Meta
	MinSize uint64 // the fork has its source's size, or this if it is larger
}

// Fork creates a volume that shares the blocks of another, which may be attached. Either can
// be changed or deleted without the other. A crash has the same result as in Create.
func (c *Catalog) Fork(ctx context.Context, from, to Ref, o ForkOptions) (*Volume, Consistency, error) {
	source, err := c.Get(ctx, from)
	if err != nil {
		return nil, "", err
	}
	return c.fork(ctx, source, to, o)
}

func (c *Catalog) fork(ctx context.Context, source *Volume, to Ref, o ForkOptions) (v *Volume, _ Consistency, err error) {
	if o.MinSize != 0 {
		if o.MinSize, err = roundSize(o.MinSize); err != nil {
			return nil, "", err
		}
	}
	var note snapshotNote
	v, err = c.create(ctx, to, o.Meta, source.Spec, func(v *Volume) (_ *Volume, err error) {
		if note, err = c.forkDrive(ctx, source, o.At, v.driveName()); err != nil {
			return nil, v.explain(source.explain(err))
		}
		after, err := c.reread(ctx, source) // a raw holder may have come meanwhile
		if err != nil {
			return nil, err
		}
		return c.markReady(ctx, v, func(v *Volume) {
			v.Spec.Size = max(note.Size, o.MinSize)
			v.Status.FilesystemSize, v.Status.RawWritten = note.FilesystemSize, after.Status.RawWritten
			v.Ancestors = append([]Ancestor{{source.Ref, o.At}}, source.Ancestors[:min(len(source.Ancestors), maxAncestors-1)]...)
		})
	})
	return v, note.Consistency, err
}

func (c *Catalog) forkDrive(ctx context.Context, source *Volume, snapshot, drive string) (snapshotNote, error) {
	if snapshot == "" {
		return c.capture(ctx, source, func(snapshotNote) error {
			_, err := c.meta.Fork(ctx, source.driveName(), drive)
			return err
		})
	}
	note, err := c.findNote(ctx, source, snapshot)
	if err != nil {
		return note, err
	}
	if _, err := c.meta.Fork(ctx, source.driveName()+"@"+snapshot, drive); err != nil {
		return note, err
	}
	after, err := c.findNote(ctx, source, snapshot)
	if err == nil && after != note { // the name was used again
		err = source.errChanged()
	}
	return note, err
}

// maxAncestors keeps the record of a volume small at the end of a long chain of forks.
const maxAncestors = 32
