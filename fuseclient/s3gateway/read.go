package s3gateway

import (
	"cmp"
	"io"
	"net/http"

	"github.com/cespare/xxhash/v2"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/metaserver/meta"
)

// smallRead is the length up to which a get is read before its status is sent.
const smallRead = 1 << 20

var errChanged = apiError(http.StatusServiceUnavailable, "ServiceUnavailable", "A mount changed the file while it was being read. Try again.")

// source is a range of an object that is being read.
type source struct {
	object
	bucket    *bucket
	key       string
	off, size int64
}

func (r *request) read(b *bucket, ino meta.Ino, off, length int64) *pathfs.Reader {
	reader := pathfs.NewReader(r.ctx, b.Open(ino), uint64(off), uint64(length))
	r.cleanup = append(r.cleanup, func() { reader.Close() })
	return reader
}

// copyRange reads a range of a file into w.
func (b *bucket) copyRange(w io.Writer, ino meta.Ino, off, length int64) error {
	reader := pathfs.NewReader(b.ctx, b.Open(ino), uint64(off), uint64(length))
	defer reader.Close()
	_, err := reader.WriteTo(w)
	return err
}

func (b *bucket) hashOf(ino meta.Ino, off, length int64) (uint64, error) {
	sum := xxhash.New()
	err := b.copyRange(sum, ino, off, length)
	return sum.Sum64(), err
}

// checkUnchanged fails with errChanged if a mount has written the source since it was found, unless
// the file has grown and the range still has the bytes that were read. seen returns their hashOf.
func (s *source) checkUnchanged(seen func() (uint64, error)) (grown bool, _ error) {
	now, err := s.bucket.Stat(s.bucket.ctx, s.Ino)
	if err != nil || now.DataVersion == s.DataVersion {
		return false, err
	} else if now.Size <= s.Size {
		return false, errChanged
	}
	before, seenErr := seen()
	after, err := s.bucket.hashOf(s.Ino, s.off, s.size)
	if err = cmp.Or(seenErr, err); err == nil && before != after {
		err = errChanged
	}
	return true, err
}

// send writes a range that is not empty, and holds back its end until checkUnchanged has passed.
func (s *source) send(w io.Writer) error {
	sum := xxhash.New()
	err := s.bucket.copyRange(io.MultiWriter(sum, &checkedWriter{w, s.size, func() error {
		_, err := s.checkUnchanged(func() (uint64, error) { return sum.Sum64(), nil })
		return err
	}}), s.Ino, s.off, s.size)
	if err == io.ErrUnexpectedEOF {
		return errChanged
	}
	return err
}

// checkedWriter calls check before the last write.
type checkedWriter struct {
	to    io.Writer
	left  int64
	check func() error
}

func (w *checkedWriter) Write(p []byte) (int, error) {
	if w.left -= int64(len(p)); w.left == 0 {
		if err := w.check(); err != nil {
			return 0, err
		}
	}
	return w.to.Write(p)
}
