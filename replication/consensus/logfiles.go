package consensus

import (
	"errors"
	"log/slog"
	"os"
	"path"
	"sync"

	"github.com/hashicorp/raft-wal/types"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
)

// spareName is the file that becomes the next segment. raft-wal looks at
// names that end in .wal only.
const spareName = "spare"

const logPage = 4 << 10

var zeroPage [logPage]byte

// logFiles is raft-wal's filesystem. Segments are full of zeros on stable
// storage before the first entry: an append then changes no metadata, and its
// sync has one thing to wait for instead of two or three. The next segment is
// prepared while the second half of the current one is filled.
type logFiles struct {
	fs   disk.FS
	size uint64 // of a segment, in bytes
	log  *slog.Logger

	mu    sync.Mutex // guards spare; a leaf
	spare chan error // yields once what became of the file under spareName; nil: there is none

	deletions sync.WaitGroup
	deleting  sync.Mutex // lets one deletion run at a time; a leaf
}

var _ types.VFS = (*logFiles)(nil)

// ListDir implements types.VFS.
func (v *logFiles) ListDir(dir string) ([]string, error) { return v.fs.ReadDir(dir) }

// Create implements types.VFS.
func (v *logFiles) Create(dir, name string, size uint64) (types.WritableFile, error) {
	name = path.Join(dir, name)
	if err := v.take(); err != nil {
		if !errs.Is(err, errs.NotExist) {
			v.log.Warn("the next segment of the log could not be prepared", "err", err)
		}
		if err := v.fill(name, size); err != nil {
			return nil, err
		}
	} else if err := v.fs.Rename(path.Join(dir, spareName), name); err != nil {
		return nil, err
	}
	f, err := v.fs.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	return &segmentFile{File: f, files: v, dir: dir, unnamed: true}, nil
}

// Delete implements types.VFS. raft-wal calls it for each segment that is cut off, and holds up all appends
// meanwhile. So the file is removed in the background. If that fails, raft-wal deletes it at the next start.
func (v *logFiles) Delete(dir, name string) error {
	v.deletions.Go(func() {
		v.deleting.Lock()
		defer v.deleting.Unlock()
		if err := errors.Join(v.fs.Remove(path.Join(dir, name)), v.fs.SyncDir(dir)); err != nil {
			v.log.Warn("cannot delete an old segment of the log", "err", err)
		}
	})
	return nil
}

// OpenReader implements types.VFS.
func (v *logFiles) OpenReader(dir, name string) (types.ReadableFile, error) {
	return v.fs.OpenFile(path.Join(dir, name), os.O_RDONLY, 0)
}

// OpenWriter implements types.VFS.
func (v *logFiles) OpenWriter(dir, name string) (types.WritableFile, error) {
	f, err := v.fs.OpenFile(path.Join(dir, name), os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	// Whoever made it may have been killed before the name was synced.
	return &segmentFile{File: f, files: v, dir: dir, unnamed: true}, nil
}

// prepare begins to make the next segment.
func (v *logFiles) prepare(dir string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.spare != nil {
		return
	}
	done := make(chan error, 1)
	v.spare = done
	go func() { done <- v.fill(path.Join(dir, spareName), v.size) }()
}

// take waits for the file that prepare began and leaves it to the caller; kind
// errs.NotExist if there is none.
func (v *logFiles) take() error {
	v.mu.Lock()
	done := v.spare
	v.spare = nil
	v.mu.Unlock()
	if done == nil {
		return errs.E("consensus.log", errs.NotExist, "no segment is prepared", nil)
	}
	return <-done
}

// fill makes a file of zeros. One that is there already is written anew: a
// crash may have kept a segment with entries under the name of the spare.
func (v *logFiles) fill(name string, size uint64) (err error) {
	f, err := v.fs.OpenFile(name, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o644)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	zeros := make([]byte, min(size, 1<<20))
	for off := uint64(0); off < size; off += uint64(len(zeros)) {
		if _, err := f.WriteAt(zeros[:min(size-off, uint64(len(zeros)))], int64(off)); err != nil {
			return err
		}
		// One sync of the whole file would hold up the syncs of the log.
		if err := f.Sync(); err != nil {
			return err
		}
	}
	return nil
}

// Close waits for deletions, and for the spare that is being prepared. That file is left for the next start,
// which writes it anew.
func (v *logFiles) Close() error {
	v.deletions.Wait()
	if err := v.take(); err != nil && !errs.Is(err, errs.NotExist) {
		return err
	}
	return nil
}

// segmentFile is the segment that is appended to, by one goroutine.
type segmentFile struct {
	disk.File
	files   *logFiles
	dir     string
	unnamed bool   // its directory must be synced, too
	asked   bool   // for the next one
	buf     []byte // of WriteAt
}

// WriteAt implements io.WriterAt. The log is written from front to back, so
// what follows p is zeros: they are written, too, up to the end of the page,
// which the kernel would otherwise have to read first if it has dropped it.
func (f *segmentFile) WriteAt(p []byte, off int64) (int, error) {
	if !f.asked && uint64(off) > f.files.size/2 {
		f.asked = true
		f.files.prepare(f.dir)
	}
	end := off + int64(len(p))
	pad := (end+logPage-1)/logPage*logPage - end
	if uint64(end+pad) > f.files.size {
		pad = 0 // the file may end in this page
	}
	f.buf = append(append(f.buf[:0], p...), zeroPage[:pad]...)
	n, err := f.File.WriteAt(f.buf, off)
	return min(n, len(p)), err
}

// Sync makes what was written durable, the first time the file's name, too.
func (f *segmentFile) Sync() error {
	if err := f.File.Sync(); err != nil || !f.unnamed {
		return err
	}
	if err := f.files.fs.SyncDir(f.dir); err != nil {
		return err
	}
	f.unnamed = false
	return nil
}
