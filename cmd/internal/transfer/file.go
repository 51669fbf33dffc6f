package transfer

import (
	"context"
	"errors"
	"io"
	"sync/atomic"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

var errChanged = errs.E("", errs.Busy, "the file changed while it was being copied", nil)

// checkKinds refuses what cannot be copied or replaced. old is nil for a new name.
func checkKinds(e entry, old *entry) error {
	switch {
	case e.isSpecial():
		return errs.E("", errs.Unsupported, "devices, sockets and named pipes are not copied", nil)
	case old == nil:
	case e.isDir() && !old.isDir():
		return errs.E("", errs.NotDir, "the destination is a file or symbolic link, not a directory", nil)
	case !e.isDir() && old.isDir():
		return errs.E("", errs.IsDir, "the destination is a directory", nil)
	case old.isSpecial():
		return errs.E("", errs.Unsupported, "the destination is a device, socket or named pipe", nil)
	}
	return nil
}

// copyFile copies the file or symbolic link srcName to e.name.
func (j *Job) copyFile(ctx context.Context, p *pair, srcName string, e entry, old *entry) (err error) {
	same := old != nil && e.sameContent(*old)
	switch {
	case same && old.perm() == e.perm():
		j.count(false, e.size)
		return nil
	case e.kind() == meta.ModeSymlink:
		err = p.dst.putSymlink(ctx, e)
	case same && old.links == 1:
		err = p.dst.setAttrs(ctx, e)
	default:
		return j.copyContent(ctx, p, srcName, e.name, old != nil)
	}
	if err == nil {
		j.count(true, e.size)
	}
	return err
}

func (p *Progress) count(copied bool, size uint64) {
	p.Done.Add(int64(size))
	if copied {
		p.Copied.Add(1)
	} else {
		p.Skipped.Add(1)
	}
}

func (j *Job) copyContent(ctx context.Context, p *pair, srcName, name string, replace bool) error {
	f, err := p.src.open(ctx, srcName)
	if err != nil {
		return err
	}
	defer f.close()
	e, err := f.stat(ctx)
	if err != nil {
		return err
	} else if e.kind() != meta.ModeRegular {
		return errChanged
	}
	e.name = name
	if err = p.dst.putFile(ctx, &content{entry: e, from: f, progress: &j.Progress}, replace); err == nil {
		j.Copied.Add(1)
	}
	return err
}

// content is a file to be written.
type content struct {
	entry
	from     source
	progress *Progress
}

// copyTo calls write for each range that is not a hole. It fails if the file changes meanwhile.
func (c *content) copyTo(ctx context.Context, write func(off uint64, r io.Reader) error) error {
	for off := uint64(0); off < c.size; {
		start, end, err := c.nextData(ctx, off)
		if err != nil {
			return err
		}
		c.progress.Done.Add(int64(start - off))
		r := &countingReader{ReadCloser: c.from.section(ctx, start, end-start), total: &c.progress.Done}
		if err := errors.Join(write(start, r), r.Close()); err != nil && !errors.Is(err, io.ErrUnexpectedEOF) {
			return err
		} else if err != nil || r.count != end-start {
			return errChanged
		}
		c.progress.Bytes.Add(int64(r.count))
		off = end
	}
	now, err := c.from.stat(ctx)
	if err == nil && !now.sameContent(c.entry) {
		return errChanged
	}
	if err == nil && c.size == 0 {
		r := c.from.section(ctx, 0, 1)
		defer r.Close()
		if n, _ := r.Read(make([]byte, 1)); n > 0 {
			return errs.E("", errs.Unsupported, "the file has content but no size, as in /proc", nil).WithHint("copy it to a regular file first")
		}
	}
	return err
}

func (c *content) nextData(ctx context.Context, off uint64) (start, end uint64, err error) {
	if !c.sparse {
		return off, c.size, nil
	}
	if start, err = c.from.find(ctx, off, c.size, false); err != nil || start == c.size {
		return start, start, err
	}
	end, err = c.from.find(ctx, start, c.size, true)
	return start, end, err
}

type countingReader struct {
	io.ReadCloser
	count uint64
	total *atomic.Int64
}

func (r *countingReader) Read(p []byte) (int, error) {
	n, err := r.ReadCloser.Read(p)
	r.count += uint64(n)
	r.total.Add(int64(n))
	return n, err
}
