// Package archive extracts untrusted zip and tar archives.
//
// Nothing is written outside the target directory. Files keep their permission
// bits and modification time, but not their owner or set-id bits. Symbolic links
// are stored as they are and may point anywhere, so read the result through an
// os.Root. After an error, the caller removes the directory.
package archive

import (
	"archive/tar"
	"archive/zip"
	"bufio"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"agentdrive/internal/errs"
)

// Limits bounds what an archive may expand to.
type Limits struct {
	Bytes   int64 // total size of the files
	Entries int   // files, links and directories, including implied ones
}

const (
	maxPath = 4096
	// zipRecordBytes is the allowance per entry for a zip's central directory.
	zipRecordBytes = 512
)

// ExtractTar extracts a tar archive, plain or gzipped, into an existing directory.
func ExtractTar(ctx context.Context, dir string, in io.Reader, limits Limits) error {
	x, err := newExtractor(dir, limits)
	if err != nil {
		return err
	}
	defer x.root.Close()
	buffered := bufio.NewReader(in)
	in = buffered
	magic, err := buffered.Peek(2)
	if string(magic) == "\x1f\x8b" {
		in, err = gzip.NewReader(in)
	}
	if err != nil {
		return classify("invalid tar archive", err)
	}
	stream := tar.NewReader(in)
	for {
		h, err := stream.Next()
		if err == io.EOF {
			// Reading past the padding verifies the gzip checksum.
			_, err := io.Copy(io.Discard, io.LimitReader(in, 1<<20))
			return classify("invalid tar archive", err)
		}
		if err != nil {
			return classify("invalid tar archive", err)
		}
		e := entry{name: h.Name, mode: h.FileInfo().Mode(), size: h.Size, modified: h.ModTime, content: stream}
		switch h.Typeflag {
		case tar.TypeXGlobalHeader: // written by git archive
			e = entry{name: ".", mode: fs.ModeDir | 0o755}
		case tar.TypeSymlink:
			e.content = strings.NewReader(h.Linkname)
		case tar.TypeLink:
			e.hardLink = h.Linkname
		}
		if err := x.add(ctx, e); err != nil {
			return err
		}
	}
}

// ExtractZip extracts a zip archive of the given size into an existing directory.
func ExtractZip(ctx context.Context, dir string, in io.ReaderAt, size int64, limits Limits) error {
	x, err := newExtractor(dir, limits)
	if err != nil {
		return err
	}
	defer x.root.Close()
	// zip.NewReader loads the whole central directory into memory.
	bounded := &boundedReader{in: in, left: int64(limits.Entries)*zipRecordBytes + 1<<20}
	z, err := zip.NewReader(bounded, size)
	if bounded.left < 0 || err == nil && len(z.File) > limits.Entries {
		return x.tooManyEntries()
	}
	if err != nil {
		return classify("invalid zip archive", err)
	}
	bounded.left = 2*size + 1<<20 // only overlapping entries need more
	for _, f := range z.File {
		content, err := f.Open()
		if err != nil {
			return classify("invalid zip archive", err)
		}
		name := strings.ReplaceAll(f.Name, `\`, "/") // as some Windows tools write them
		e := entry{name: name, mode: f.Mode(), size: int64(f.UncompressedSize64), modified: f.Modified, content: content}
		if strings.HasSuffix(name, "/") {
			e.mode |= fs.ModeDir | 0o755
		}
		err = x.add(ctx, e)
		content.Close()
		if err != nil {
			return err
		}
	}
	return nil
}

type boundedReader struct {
	in   io.ReaderAt
	left int64
}

func (b *boundedReader) ReadAt(p []byte, off int64) (int, error) {
	if b.left -= int64(len(p)); b.left < 0 {
		return 0, zip.ErrFormat
	}
	return b.in.ReadAt(p, off)
}

type entry struct {
	name     string
	mode     fs.FileMode
	size     int64 // the tar and zip readers return no more than this
	modified time.Time
	content  io.Reader // for a symbolic link, its target
	hardLink string
}

type extractor struct {
	root         *os.Root
	limits, used Limits
}

func newExtractor(dir string, limits Limits) (*extractor, error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, errs.E("archive", errs.IO, "", err)
	}
	return &extractor{root: root, limits: limits}, nil
}

func (x *extractor) tooManyEntries() error {
	return errs.E("archive", errs.TooBig, fmt.Sprintf("the archive has more than %d entries", x.limits.Entries), nil)
}

func (x *extractor) add(ctx context.Context, e entry) error {
	if err := ctx.Err(); err != nil {
		return errs.E("archive", errs.Canceled, "", err)
	}
	e.name = path.Clean(e.name)
	what := fmt.Sprintf("archive entry %.200q", e.name)
	if !filepath.IsLocal(e.name) || len(e.name) > maxPath {
		return errs.E("archive", errs.Invalid, what+" must be a relative path inside the archive, of at most 4096 bytes", nil)
	}
	if e.size < 0 || e.size > x.limits.Bytes-x.used.Bytes {
		return errs.E("archive", errs.TooBig, fmt.Sprintf("the archive expands to more than %d MiB", x.limits.Bytes>>20), nil)
	}
	x.used.Bytes += e.size
	x.used.Entries++
	for dir := path.Dir(e.name); dir != "."; dir = path.Dir(dir) {
		if _, err := x.root.Lstat(dir); err == nil {
			break
		}
		x.used.Entries++
	}
	if x.used.Entries > x.limits.Entries {
		return x.tooManyEntries()
	}
	return classify(what, x.write(e))
}

func (x *extractor) write(e entry) error {
	if err := x.root.MkdirAll(path.Dir(e.name), 0o755); err != nil {
		return err
	}
	if e.mode.IsDir() {
		if err := x.root.MkdirAll(e.name, 0o755); err != nil {
			return err
		}
		return x.root.Chmod(e.name, e.mode.Perm()|0o700)
	}
	// The last entry with a name wins.
	if err := x.root.Remove(e.name); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	switch {
	case e.hardLink != "":
		return x.root.Link(e.hardLink, e.name)
	case e.mode&fs.ModeSymlink != 0:
		target, err := io.ReadAll(io.LimitReader(e.content, maxPath))
		if err != nil {
			return err
		}
		return x.root.Symlink(string(target), e.name)
	case !e.mode.IsRegular():
		return errors.New("devices, sockets and pipes are not supported")
	}
	f, err := x.root.OpenFile(e.name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, e.content)
	return errors.Join(err, f.Chmod(e.mode.Perm()|0o400), f.Close(), x.root.Chtimes(e.name, e.modified, e.modified))
}

// classify blames the archive unless the disk failed. It keeps host paths out of the message.
func classify(what string, err error) error {
	if err == nil {
		return nil
	}
	kind, cause := errs.Invalid, err
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		cause = e.Err
	}
	switch {
	case errors.Is(err, syscall.ENOSPC):
		kind = errs.NoSpace
	case errors.Is(err, syscall.EIO):
		kind = errs.IO
	}
	return errs.E("archive", kind, what+": "+cause.Error(), err)
}
