package template

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/errs"
)

// scratchSlots bounds concurrent work, and with it the disk space used.
const scratchSlots = 4

// scratch is a locked directory. Its next user removes what a crash left in it.
type scratch struct {
	lock *lockfile.Lock
	tree string   // path for the extracted files
	file *os.File // the archive or the image
}

func (b Builder) newScratch(ctx context.Context) (*scratch, error) {
	if err := os.MkdirAll(b.Dir, 0o700); err != nil {
		return nil, err
	}
	for slot := 0; ctx.Err() == nil; slot = (slot + 1) % scratchSlots {
		dir := filepath.Join(b.Dir, strconv.Itoa(slot))
		lock, err := lockfile.Try(dir + ".lock")
		if errs.Is(err, errs.Locked) {
			time.Sleep(20 * time.Millisecond)
			continue
		} else if err != nil {
			return nil, err
		}
		s := &scratch{lock: lock, tree: filepath.Join(dir, "tree")}
		if err = errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o700)); err == nil {
			s.file, err = os.Create(filepath.Join(dir, "file"))
		}
		if err != nil {
			return nil, errors.Join(err, lock.Close())
		}
		return s, nil
	}
	return nil, errs.E("", errs.Timeout, "other volume templates are still being processed", ctx.Err())
}

func (s *scratch) close() {
	s.file.Close()
	_ = os.RemoveAll(filepath.Dir(s.tree)) // the next user tries again
	s.lock.Close()
}
