package volumes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"agentdrive/fuseclient"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/volumes/internal/writeback"
)

// Device is a block device with a volatile write cache. Safe for concurrent use.
type Device interface {
	Size() uint64
	Read(ctx context.Context, p []byte, off uint64) error
	// Write does not retain p.
	Write(ctx context.Context, p []byte, off uint64) error
	// Discard frees a range, which then reads as zeros.
	Discard(ctx context.Context, off, length uint64) error
	// Flush makes all completed writes and discards durable.
	Flush(ctx context.Context) error
}

// Disk is an open volume. Its I/O waits while the servers are unreachable. Once it
// has been fenced, or has lost a cached write, all I/O fails: a filesystem must not
// continue on a device that has silently gone back in time.
type Disk struct {
	catalog *Catalog
	opened  *Volume
	client  *fuseclient.Client
	file    *fuseclient.File
	data    *writeback.File // all I/O goes through it
	size    atomic.Uint64
	kept    *keptVolume

	inReserve      atomic.Bool
	closed         atomic.Bool            // by Close, while it still held the volume
	ioError        atomic.Pointer[error]  // the first
	recordedHealth atomic.Pointer[string] // the Holder.Health of the record; nil if unknown
}

var _ Device = (*Disk)(nil)

// Volume returns the record as it was when the disk was opened.
func (d *Disk) Volume() Volume { return *d.opened }

// Size implements Device.
func (d *Disk) Size() uint64 { return d.size.Load() }

// Err returns why the disk has failed for good, or nil.
func (d *Disk) Err() error {
	lost := d.data.Lost()
	switch {
	case lost == nil:
		return nil
	case d.closed.Load():
		return errs.E("", errs.IO, "volume "+d.opened.Name+" was detached", nil)
	case d.client.Over():
		return errs.E("volume", errs.IO, "", errFenced(d.opened.Ref))
	}
	return errs.E("volume", errs.IO, "writes were lost, so all I/O fails until the volume is detached and attached again", lost)
}

// Fenced reports whether the servers have refused this holder for good.
func (d *Disk) Fenced() bool { return d.client.Over() }

// checked runs I/O on a range. A failure that occurs meanwhile fails the I/O too.
func (d *Disk) checked(ctx context.Context, off, length uint64, io func() error) error {
	if size := d.Size(); off > size || length > size-off {
		return errs.E("volume", errs.Invalid, fmt.Sprintf("%d bytes at offset %d exceed the size of %d", length, off, size), nil)
	}
	if err := d.Err(); err != nil {
		return err
	}
	err := io()
	switch failed := d.Err(); {
	case err == nil:
		return failed
	case failed != nil: // the client's advice is for the user of a file
		return errs.E("", errs.KindOf(err), "", failed)
	case !errs.Is(err, errs.Unsupported) && ctx.Err() == nil:
		d.ioError.CompareAndSwap(nil, new(error(errs.E("", errs.IO, "I/O error", err))))
	}
	return err
}

// Read implements Device.
func (d *Disk) Read(ctx context.Context, p []byte, off uint64) error {
	return d.checked(ctx, off, uint64(len(p)), func() error { return d.data.Read(ctx, p, off) })
}

// Write implements Device.
func (d *Disk) Write(ctx context.Context, p []byte, off uint64) error {
	return d.checked(ctx, off, uint64(len(p)), func() error { return d.data.Write(ctx, p, off) })
}

// Discard implements Device.
func (d *Disk) Discard(ctx context.Context, off, length uint64) error {
	return d.checked(ctx, off, length, func() error { return d.data.Discard(ctx, off, length) })
}

// Flush implements Device.
func (d *Disk) Flush(ctx context.Context) error {
	return d.checked(ctx, 0, 0, func() error { return d.data.Flush(ctx) })
}

// Extent returns the length, up to limit, of the data or the hole that starts at off.
func (d *Disk) Extent(ctx context.Context, off, limit uint64) (length uint64, hole bool, err error) {
	err = d.checked(ctx, off, limit, func() error {
		length, hole, err = d.data.Extent(ctx, off, limit)
		return err
	})
	return length, hole, err
}

// Blank reports whether nothing was ever written to the volume.
func (d *Disk) Blank(ctx context.Context) (bool, error) {
	size, err := d.file.Size(ctx)
	return err == nil && size == 0, err
}

// AwaitGrowth waits until the volume is resized, and enlarges the disk. It returns
// errs.Stale if the disk is fenced, and errs.NotExist if the volume is deleted.
func (d *Disk) AwaitGrowth(ctx context.Context) error {
	token := d.opened.Status.Holder.Token
	v, err := d.catalog.Await(ctx, d.opened.Ref, func(v *Volume) bool {
		if v.heldBy(token) { // an older program drops the health when it changes the record
			d.recordedHealth.Store(&v.Status.Holder.Health)
		}
		return v.Spec.Size > d.Size() || !v.heldBy(token)
	})
	if err != nil {
		return err
	}
	if !v.heldBy(token) {
		return errFenced(v.Ref)
	}
	return d.setSize(v.Spec.Size)
}

func (d *Disk) setSize(size uint64) error {
	d.size.Store(size)
	kept := Volume{Ref: d.opened.Ref, UID: d.opened.UID, Status: d.opened.Status}
	kept.Spec.Size = size
	return d.kept.save(kept)
}

// ReportResize records that the holder has acted on the disk's size, and how that
// failed if it did.
func (d *Disk) ReportResize(ctx context.Context, failure error) error {
	text := ""
	if failure != nil {
		text = failure.Error()
	}
	return d.report(ctx, meta.VolumeReport{Size: new(d.Size()), ResizeError: &text})
}

// CommitFilesystem flushes the disk, then records that an ext4 filesystem fills it.
func (d *Disk) CommitFilesystem(ctx context.Context) error {
	if err := d.Flush(ctx); err != nil {
		return err
	}
	return d.report(ctx, meta.VolumeReport{FilesystemSize: new(d.Size())})
}

func (d *Disk) report(ctx context.Context, r meta.VolumeReport) error {
	return d.catalog.report(ctx, d.opened.Ref, d.opened.Status.Holder.Token, r)
}

// Close flushes the disk and releases the volume. After an error, writes since the
// last Flush may be lost. If ctx ends first, the volume keeps its holder.
func (d *Disk) Close(ctx context.Context) error {
	flushErr, dataErr := d.Flush(ctx), d.data.Close(ctx)
	d.closed.Store(d.closed.Load() || d.Err() == nil)
	clientErr := d.client.Close(ctx)
	// One loss fails all three, so the first is reported.
	return errors.Join(cmp.Or(flushErr, dataErr, clientErr), d.catalog.Release(ctx, d.opened.Ref, d.opened.Status.Holder.Token))
}
