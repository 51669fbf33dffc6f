// Package archive extracts untrusted zip and tar archives, and writes tar archives.
//
// Nothing is written outside the target directory. Files keep their permission
// bits, times and holes, but not their owner, set-id bits or capabilities. Symbolic links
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

	"agentdrive/internal/errs"
)

// Limits bounds what an archive may expand to.
type Limits struct {
	Bytes   int64 // total size of the files
	Holes   int64 // further size that is allowed if it is blocks of zeros
	Entries int   // files, links and directories, including implied ones
}

const (
	maxPath = 4096
	// zipRecordBytes is the allowance per entry for a zip's central directory.
	zipRecordBytes = 512
	// maxPendingBytes bounds the memory for the names and attributes of directories.
	maxPendingBytes = 512 << 20
)

// ExtractTar extracts a tar archive, plain or gzipped, into an existing directory.
// The caller can read and remove all files. Of extended attributes, they get only user.*.
func ExtractTar(ctx context.Context, dir string, in io.Reader, limits Limits) error {
	x, err := newExtractor(dir, limits)
	if err != nil {
		return err
	}
	defer x.root.Close()
	return x.extractTar(ctx, in)
}

// RestoreTar is ExtractTar for root. It keeps exact permissions, ACLs and all extended
// attributes, and counts those that the filesystem refused. Everyone can still list dir itself.
func RestoreTar(ctx context.Context, dir string, in io.Reader, limits Limits) (lostXattrs int, err error) {
	x, err := newExtractor(dir, limits)
	if err != nil {
		return 0, err
	}
	defer x.root.Close()
	x.exact = true
	err = x.extractTar(ctx, in)
	return x.lostXattrs, err
}

func (x *extractor) extractTar(ctx context.Context, in io.Reader) error {
	x.pipes = true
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
			if _, err := io.Copy(io.Discard, io.LimitReader(in, 1<<20)); err != nil {
				return classify("invalid tar archive", err)
			}
			return x.finishDirectories()
		}
		if err != nil {
			return classify("invalid tar archive", err)
		}
		e := entry{name: h.Name, size: h.Size, content: stream}
		e.attributes = attributes{mode: h.FileInfo().Mode(), modified: h.ModTime, accessed: h.AccessTime, xattrs: x.xattrsOf(h)}
		switch h.Typeflag {
		case tar.TypeXGlobalHeader: // written by git archive
			e = entry{name: ".", attributes: attributes{mode: fs.ModeDir | 0o755}}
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
		e := entry{name: name, size: int64(f.UncompressedSize64), content: content}
		e.attributes = attributes{mode: f.Mode(), modified: f.Modified}
		if strings.HasSuffix(name, "/") {
			e.mode |= fs.ModeDir | 0o755
		}
		err = x.add(ctx, e)
		content.Close()
		if err != nil {
			return err
		}
	}
	return x.finishDirectories()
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
	attributes
	name     string
	size     int64     // the tar and zip readers return no more than this
	content  io.Reader // for a symbolic link, its target
	hardLink string
}

type extractor struct {
	root         *os.Root
	limits, used Limits
	dataBytes    int64 // the part of used.Bytes that is not holes
	buffer       []byte

	pipes      bool // named pipes and sockets are allowed
	exact      bool // see RestoreTar
	lostXattrs int

	directories  map[string]attributes // for finishDirectories
	pendingBytes int
}

func newExtractor(dir string, limits Limits) (*extractor, error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, errs.E("archive", errs.IO, "", err)
	}
	return &extractor{root: root, limits: limits, buffer: make([]byte, 256<<10), directories: map[string]attributes{}}, nil
}

func (x *extractor) tooManyEntries() error {
	return errs.E("archive", errs.TooBig, fmt.Sprintf("the archive has more than %d entries", x.limits.Entries), nil)
}

func errExpands(limit int64) error {
	return errs.E("archive", errs.TooBig, fmt.Sprintf("the archive expands to more than %d MiB", limit>>20), nil)
}

func describeEntry(name string) string { return fmt.Sprintf("archive entry %.200q", name) }

func (x *extractor) add(ctx context.Context, e entry) error {
	if err := ctx.Err(); err != nil {
		return errs.E("archive", errs.Canceled, "", err)
	}
	e.name = path.Clean(e.name)
	what := describeEntry(e.name)
	if !filepath.IsLocal(e.name) || len(e.name) > maxPath {
		return errs.E("archive", errs.Invalid, what+" must be a relative path inside the archive, of at most 4096 bytes", nil)
	}
	if e.size < 0 || e.size > x.limits.Bytes+x.limits.Holes-x.used.Bytes {
		return errExpands(x.limits.Bytes + x.limits.Holes)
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
	err := x.write(ctx, e)
	if errors.Is(err, errTooMuchData) {
		return errExpands(x.limits.Bytes)
	}
	return classify(what, err)
}

func (x *extractor) write(ctx context.Context, e entry) error {
	if err := x.root.MkdirAll(path.Dir(e.name), 0o755); err != nil {
		return err
	}
	if e.mode.IsDir() {
		x.directories[strings.Clone(e.name)] = e.attributes
		x.pendingBytes += len(e.name) + xattrSize(e.xattrs)
		if x.pendingBytes > maxPendingBytes {
			return fmt.Errorf("the paths and extended attributes of the directories exceed %d MiB", maxPendingBytes>>20)
		}
		return x.root.MkdirAll(e.name, 0o755)
	}
	// The last entry with a name wins.
	if err := x.root.Remove(e.name); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if e.hardLink != "" {
		return x.root.Link(e.hardLink, e.name)
	}
	if err := x.create(ctx, e); err != nil {
		return err
	}
	return x.setAttributes(e.name, e.attributes)
}

func (x *extractor) create(ctx context.Context, e entry) error {
	switch {
	case e.mode&fs.ModeSymlink != 0:
		target, err := io.ReadAll(io.LimitReader(e.content, maxPath))
		if err != nil {
			return err
		}
		return x.root.Symlink(string(target), e.name)
	case e.mode&fs.ModeDevice != 0:
		return ErrDevice
	case x.pipes && e.mode.Type() == fs.ModeNamedPipe:
		return x.withPath(e.name, func(path string) error { return syscall.Mkfifo(path, 0o600) })
	case x.pipes && e.mode.Type() == fs.ModeSocket:
		return x.withPath(e.name, func(path string) error { return syscall.Mknod(path, syscall.S_IFSOCK|0o600, 0) })
	case !e.mode.IsRegular():
		return errors.New("sockets and pipes are not supported")
	}
	f, err := x.root.OpenFile(e.name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(x.writeContent(ctx, f, e), f.Close())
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
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		kind = errs.Canceled
	case errors.Is(err, syscall.EIO):
		kind = errs.IO
	}
	return errs.E("archive", kind, what+": "+cause.Error(), err)
}
