package engine

import (
	"fmt"
	"os"
	"path"
	"sync"
	"sync/atomic"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
)

// maxSideFiles is how many segments keep theirs open, because opening a file takes a tenth of a read.
const maxSideFiles = 256

// sideFiles are the optional files of a segment. Either is nil if it cannot be opened.
type sideFiles struct {
	sums   disk.File    // see pageSums
	direct disk.File    // the segment itself, for direct I/O
	users  atomic.Int32 // the cache is one
}

// release does nothing for nil.
func (f *sideFiles) release() {
	if f == nil || f.users.Add(-1) > 0 {
		return
	}
	for _, file := range []disk.File{f.sums, f.direct} {
		if file != nil {
			_ = file.Close() // neither has data that must last
		}
	}
}

// sideFileCache opens side files. Safe for concurrent use.
type sideFileCache struct {
	cfg *Config

	mu   sync.Mutex // guards open; leaf
	open map[uint32]*sideFiles
}

func (s *sideFileCache) path(g *segment) string {
	return path.Join(s.cfg.Dir, fmt.Sprintf("sums-%08d", g.num))
}

// acquire returns the files of a segment, which stay open until release.
func (s *sideFileCache) acquire(g *segment) *sideFiles {
	s.mu.Lock()
	defer s.mu.Unlock()
	if f := s.open[g.num]; f != nil {
		f.users.Add(1)
		return f
	}
	f := new(sideFiles)
	f.users.Store(1)
	f.direct, _ = disk.OpenDirect(g.file) // without it, reads use the page cache
	sums, err := s.cfg.FS.OpenFile(s.path(g), os.O_RDWR|os.O_CREATE, 0o644)
	if err != nil {
		s.cfg.Log.Debug("cannot open the page checksums", "segment", g.name, "err", err)
		return f
	}
	s.shrinkLocked(maxSideFiles - 1)
	f.sums, s.open[g.num] = sums, f
	f.users.Add(1)
	return f
}

// shrinkLocked drops arbitrary segments.
func (s *sideFileCache) shrinkLocked(keep int) {
	for num, f := range s.open {
		if len(s.open) <= keep {
			return
		}
		f.release()
		delete(s.open, num)
	}
}

func (s *sideFileCache) closeAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.shrinkLocked(0)
}

// removeWith deletes the files of a segment that holds nothing.
func (s *sideFileCache) removeWith(g *segment) error {
	s.closeAll()
	if err := s.cfg.FS.Remove(s.path(g)); err != nil && !errs.Is(err, errs.NotExist) {
		return err
	}
	return s.cfg.FS.Remove(g.path(s.cfg.Dir))
}
