package snapshot

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/replication/store"
)

const (
	dirPrefix = "agentdrive-snapshot-"
	lockName  = "lock"
)

// Files is a temporary directory with a snapshot stream for each group.
type Files struct {
	Dir  string
	lock *os.File // held until Close, or until the process ends
}

// NewFiles creates the directory, and removes those that killed processes left.
func NewFiles() (Files, error) {
	removeAbandoned()
	dir, err := os.MkdirTemp("", dirPrefix)
	if err != nil {
		return Files{}, TempError(err)
	}
	lock, err := os.CreateTemp(dir, "")
	if err != nil {
		return Files{}, TempError(errors.Join(err, os.Remove(dir)))
	}
	// The file gets its name only once it is locked. Without one, the directory stays.
	if syscall.Flock(int(lock.Fd()), syscall.LOCK_EX) == nil {
		_ = os.Rename(lock.Name(), filepath.Join(dir, lockName))
	}
	return Files{dir, lock}, nil
}

// removeAbandoned removes this user's directories whose lock nobody holds. Those
// without a lock file stay, since an older release may be using them.
func removeAbandoned() {
	entries, _ := os.ReadDir(os.TempDir()) // creating the directory reports the error
	for _, e := range entries {
		if !e.IsDir() || !strings.HasPrefix(e.Name(), dirPrefix) {
			continue
		}
		info, err := e.Info()
		if err != nil || info.Sys().(*syscall.Stat_t).Uid != uint32(os.Geteuid()) {
			continue
		}
		dir := filepath.Join(os.TempDir(), e.Name())
		lock, err := os.OpenFile(filepath.Join(dir, lockName), os.O_RDWR, 0)
		if err != nil {
			continue
		}
		if syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) == nil {
			_ = os.RemoveAll(dir) // it only wastes space
		}
		lock.Close()
	}
}

// TempError explains a failure to write temporary files. It returns nil for nil.
func TempError(err error) error {
	if err == nil {
		return nil
	}
	return errs.E("", errs.IO, "cannot write temporary files", err).WithHint("set TMPDIR to a directory with room for three times the metadata")
}

// Path returns the name of a group's file.
func (f Files) Path(group uint32) string { return filepath.Join(f.Dir, fmt.Sprint("group-", group)) }

// Close removes the directory.
func (f Files) Close() error { return errors.Join(os.RemoveAll(f.Dir), f.lock.Close()) }

// Load verifies a group's stream, loads it into a temporary store on disk and
// passes that to use.
func (f Files) Load(ctx context.Context, group uint32, use func(*store.Store) error) (err error) {
	stream, err := os.Open(f.Path(group))
	if err != nil {
		return err
	}
	defer stream.Close()
	defer context.AfterFunc(ctx, func() { stream.Close() })()
	// With a reserve, a full disk is an error instead of SIGBUS.
	reserve, noWait := disk.NewReserve(f.Dir, store.WorkingSpace), make(chan struct{})
	close(noWait)
	if err := reserve.Ensure(); err != nil {
		return TempError(err)
	}
	dir := f.Path(group) + ".store"
	s, err := store.Open(store.Options{
		Dir: dir, Log: slog.New(slog.DiscardHandler), Reserve: reserve, Stop: noWait,
		MemTable: store.MinMemTable, BlockCache: 8 << 20, IndexCache: 4 << 20, // it is written once, and read in order
	})
	if err != nil {
		return TempError(err)
	}
	defer func() { err = errors.Join(err, s.Close(), os.RemoveAll(dir)) }()
	if err := s.Restore(stream); errs.Is(err, errs.NoSpace) {
		return TempError(err)
	} else if err != nil {
		return fmt.Errorf("metadata of group %d: %w", group, err)
	}
	return use(s)
}

// View is Load for a caller that only reads. Scans fail once ctx has ended.
func (f Files) View(ctx context.Context, group uint32, use func(kv.View) error) error {
	return f.Load(ctx, group, func(s *store.Store) error {
		v, err := s.View()
		if err != nil {
			return err
		}
		defer v.Release()
		return use(Cancelable(ctx, v))
	})
}

// Cancelable returns a view whose reads fail once ctx has ended. Closing a store waits for its
// readers, so a long read must not outlast its caller.
func Cancelable(ctx context.Context, v kv.View) kv.View { return cancelableView{v, ctx} }

type cancelableView struct {
	view kv.View
	ctx  context.Context
}

func (v cancelableView) Get(key []byte) ([]byte, bool, error) {
	if err := v.ctx.Err(); err != nil {
		return nil, false, err
	}
	return v.view.Get(key)
}

func (v cancelableView) Scan(lo, hi []byte, fn func(key, val []byte) bool) error {
	if err := v.view.Scan(lo, hi, func(key, val []byte) bool { return v.ctx.Err() == nil && fn(key, val) }); err != nil {
		return err
	}
	return v.ctx.Err()
}
