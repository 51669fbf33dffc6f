package fuseclient

import (
	"context"
	"fmt"

	"golang.org/x/sync/semaphore"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

const (
	// filePiece bounds one request to the core, as the kernel does for a mount.
	filePiece = 1 << 20
	// readAttempts bounds how often a read is planned again because its blocks
	// were moved.
	readAttempts = 5
)

// File is a regular file that is accessed without a kernel mount, through the same
// leases and write-back buffer. It stays open until its Client is closed. Calls
// wait for the servers until their context ends. Safe for concurrent use.
type File struct {
	client *Client
	ino    meta.Ino
	// changeLock admits one change at a time, like the kernel's inode lock. While a
	// change is in flight to the servers the core sends later ones there too, so
	// overlapping writers would never get back to the buffer.
	changeLock *semaphore.Weighted
}

// RootFile opens a file in the session's root directory, creating it if needed.
func (c *Client) RootFile(ctx context.Context, name string) (*File, error) {
	a := c.run.do(callOf(ctx), &meta.Lookup{Parent: c.RootIno(), Name: name})
	if errs.Is(a.Err, errs.NotExist) {
		a = c.run.do(callOf(ctx), &meta.Make{Parent: c.RootIno(), Name: name, Mode: meta.ModeRegular | 0o600, Excl: true})
	}
	entry, err := resultOf[*meta.EntryResult](a)
	if err != nil {
		return nil, err
	}
	return c.File(entry.Attr.Ino), nil
}

// File opens a regular file that this session has looked up.
func (c *Client) File(ino meta.Ino) *File {
	c.OpenFile(ino)
	return &File{client: c, ino: ino, changeLock: semaphore.NewWeighted(1)}
}

func callOf(ctx context.Context) *kernel.Call { return kernel.NewCall(ctx.Done(), 0) }

func resultOf[T *meta.EntryResult | *meta.AttrResult | *core.FilePlan | *core.SeekResult](a core.Answer) (T, error) {
	result, ok := a.Result.(T)
	if a.Err == nil && !ok {
		return nil, errs.E("file", errs.Corrupt, fmt.Sprintf("unexpected result %T", a.Result), nil)
	}
	return result, a.Err
}

// Size returns the length of the file.
func (f *File) Size(ctx context.Context) (uint64, error) {
	r, err := resultOf[*meta.AttrResult](f.client.run.do(callOf(ctx), &meta.GetAttr{Ino: f.ino}))
	if err != nil {
		return 0, err
	}
	return r.Attr.Size, nil
}

// Read fills p from offset off. It returns less than len(p) only with an error or
// at the end of the file.
func (f *File) Read(ctx context.Context, p []byte, off uint64) (total int, err error) {
	for total < len(p) {
		piece := p[total:min(total+filePiece, len(p))]
		n, err := f.readPiece(ctx, piece, off+uint64(total))
		total += n
		if err != nil || n < len(piece) {
			return total, err
		}
	}
	return total, nil
}

func (f *File) readPiece(ctx context.Context, p []byte, off uint64) (int, error) {
	op := core.ReadFile{Ino: f.ino, Off: off, Len: uint32(len(p)), Direct: true}
	for attempt := 1; ; attempt++ {
		plan, err := resultOf[*core.FilePlan](f.client.run.do(callOf(ctx), op))
		if err != nil {
			return 0, err
		}
		n, err := f.client.ReadData(callOf(ctx), plan, p)
		if !errs.Is(err, errs.NotExist) && !errs.Is(err, errs.Refused) {
			return n, err
		}
		if attempt == readAttempts {
			return 0, errs.E("file.read", errs.IO, fmt.Sprintf("data at offset %d is unreadable", off), err)
		}
		op.Fresh = true
	}
}

// Write buffers a copy of p at offset off.
func (f *File) Write(ctx context.Context, p []byte, off uint64) error {
	if err := f.changeLock.Acquire(ctx, 1); err != nil {
		return err
	}
	defer f.changeLock.Release(1)
	for len(p) > 0 {
		n := min(len(p), filePiece)
		if err := f.client.run.do(callOf(ctx), core.WriteFile{Ino: f.ino, Off: off, Data: p[:n], Borrowed: true}).Err; err != nil {
			return err
		}
		p, off = p[n:], off+uint64(n)
	}
	return nil
}

// WriteOwned is Write in one request and without a copy: p must never change again. A session
// without leases stores its blocks in parallel.
func (f *File) WriteOwned(ctx context.Context, p []byte, off uint64) error {
	return f.client.run.do(callOf(ctx), core.WriteFile{Ino: f.ino, Off: off, Data: p}).Err
}

// PunchHole frees a range, which then reads as zeros.
func (f *File) PunchHole(ctx context.Context, off, length uint64) error {
	if length == 0 {
		return nil
	}
	if err := f.changeLock.Acquire(ctx, 1); err != nil {
		return err
	}
	defer f.changeLock.Release(1)
	return f.client.run.do(callOf(ctx), &meta.Fallocate{Ino: f.ino, Off: off, Len: length, Punch: true, KeepSize: true}).Err
}

// Find returns the offset of the first data from off on, or with hole that of the first
// hole, or end if there is none before it. Everything after the end of the file is a hole.
func (f *File) Find(ctx context.Context, off, end uint64, hole bool) (uint64, error) {
	r, err := resultOf[*core.SeekResult](f.client.run.do(callOf(ctx), core.SeekFile{Ino: f.ino, Off: off, Hole: hole, Stop: end}))
	switch {
	case err != nil:
		return 0, err
	case r.Found:
		return min(r.Off, end), nil
	case hole:
		return off, nil
	}
	return end, nil
}

// Ino returns the file's inode number.
func (f *File) Ino() meta.Ino { return f.ino }

// Sync returns once all earlier changes are durable.
func (f *File) Sync(ctx context.Context) error {
	return f.client.run.do(callOf(ctx), core.Fsync{Ino: f.ino}).Err
}
