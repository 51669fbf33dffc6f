package transfer

import (
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"sync/atomic"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

var errChanged = errs.E("", errs.Busy, "the file changed while it was being copied", nil)

// checkKinds refuses what cannot be copied or replaced. old is nil for a new name.
func checkKinds(e entry, old *entry) error {
	switch {
	case e.unreachable != nil:
		return e.unreachable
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

// fileCopy is a file or symbolic link, with the name that its copy gets.
type fileCopy struct {
	entry
	srcName string
	old     *entry // nil if the name is free
	named   bool   // by the user, not found in a tree
}

func (j *Job) copyFile(ctx context.Context, p *pair, f fileCopy) (changed bool, err error) {
	same := j.hasContent(ctx, p, f)
	if same && f.old.perm() != f.perm() {
		if acl, err := p.dst.acl(ctx, f.name); err != nil {
			return false, err
		} else if acl != nil { // another mode would change whom the ACL admits
			f.mode = f.old.mode
		}
	}
	switch {
	case same && f.old.perm() == f.perm() && f.old.mtime == f.mtime:
		j.Done.Add(int64(f.size))
		return false, nil
	case f.kind() == meta.ModeSymlink:
		err = p.dst.putSymlink(ctx, f.entry)
	case same && f.old.links == 1:
		if err = p.dst.setAttrs(ctx, f.entry); err == nil {
			j.rememberCopy(ctx, p.dst, f.entry)
		}
	default:
		return true, j.copyContent(ctx, p, f.srcName, f.name, f.old != nil)
	}
	j.Done.Add(int64(f.size))
	return true, err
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
	awaitNextTick(e)
	watchMappedWrites(f, e)
	if err = p.dst.putFile(ctx, &content{entry: e, from: f, progress: &j.Progress, cannotShare: &j.cannotShare}, replace); err == nil {
		j.rememberCopy(ctx, p.dst, e)
	}
	return err
}

// content is a file to be written.
type content struct {
	entry
	from        source
	progress    *Progress
	cannotShare *atomic.Bool // of the Job
	resumeAt    uint64       // the destination has the bytes before it
	counted     int64        // in progress.Bytes
}

// copyTo calls write for each range that is not a hole, up to the size that c was seen with.
// The file may grow meanwhile. It is an error if the bytes that were copied change.
func (c *content) copyTo(ctx context.Context, write func(off uint64, r io.Reader) error) error {
	copied, err := c.read(ctx, c.progress, write)
	if err != nil {
		return err
	}
	unsized := c.size == 0 && hasData(ctx, c.from)
	now, err := c.from.stat(ctx)
	switch {
	case err != nil:
		return err
	case unsized && now.size == 0:
		return errs.E("", errs.Unsupported, "the file has content but no size, as in /proc", nil).WithHint("pipe it to `agentdrive cp - DRIVE:/PATH`")
	case now.isUnchanged(c.entry):
		return nil
	case now.size < c.size, c.resumeAt > 0:
		return errChanged
	}
	// Only a second reading can tell an append from a rewrite.
	again, err := c.read(ctx, new(Progress), func(_ uint64, r io.Reader) error {
		_, err := io.Copy(io.Discard, r)
		return err
	})
	if err == nil && again != copied {
		return errChanged
	}
	return err
}

func hasData(ctx context.Context, f source) bool {
	r := f.section(ctx, 0, 1)
	defer r.Close()
	n, _ := r.Read(make([]byte, 1))
	return n > 0
}

// read passes the data to write, and returns a checksum of it and its offsets.
func (c *content) read(ctx context.Context, progress *Progress, write func(off uint64, r io.Reader) error) (uint32, error) {
	sum := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	progress.Done.Add(int64(c.resumeAt))
	for off := c.resumeAt; off < c.size; {
		start, end, err := c.nextData(ctx, off)
		if err != nil {
			return 0, err
		}
		progress.Done.Add(int64(start - off))
		sum.Write(binary.BigEndian.AppendUint64(nil, start))
		section := c.from.section(ctx, start, end-start)
		r := &countingReader{Reader: io.TeeReader(section, sum), total: &progress.Done}
		if err := errors.Join(write(start, r), section.Close()); err != nil && !errors.Is(err, io.ErrUnexpectedEOF) {
			return 0, err
		} else if err != nil || r.count != end-start {
			return 0, errChanged
		}
		progress.Bytes.Add(int64(r.count))
		if progress == c.progress {
			c.counted += int64(r.count)
		}
		off = end
	}
	return sum.Sum32(), nil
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
	io.Reader
	count uint64
	total *atomic.Int64
}

func (r *countingReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	r.count += uint64(n)
	r.total.Add(int64(n))
	return n, err
}
