package diskcache

import (
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/dustin/go-humanize"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/cache"
	"agentdrive/internal/errs"
)

const (
	// RunPages is the most pages in a Run.
	RunPages    = 4
	fillWorkers = 16
)

// Run is consecutive pages of a block, from that of Key on.
type Run struct {
	Key   Key
	Len   int
	Fetch func(ctx context.Context, dst []byte) error // fills dst with all of them
}

// pages iterates over the pages of r in data, which holds the run.
func (r Run) pages(data []byte) iter.Seq2[Key, []byte] {
	return func(yield func(Key, []byte) bool) {
		for k, off := r.Key, 0; off < r.Len && yield(k, data[off:min(off+cache.PageSize, r.Len)]); off += cache.PageSize {
			k.Page++
		}
	}
}

// Fill makes the cache at path hold all runs, or fails. Unlike a Cache, it waits for its
// writes. It calls done, concurrently, for each run that it has stored or found.
func Fill(ctx context.Context, path string, size int64, runs []Run, done func(r Run, fetched bool)) (err error) {
	need := uint64(recordBytes) // what the end of the ring may waste
	for _, r := range runs {
		need += uint64(sealedLen(r.Len))
	}
	if err := checkSize(size); err != nil {
		return err
	}
	if size != Automatic && need > layoutOf(size).ringSize { // before a cache of another size is replaced
		return tooSmall(size, need)
	}
	f, err := openFile(path, size, true)
	if err != nil {
		return errs.E("", errs.IO, "cannot use "+path+" as the disk cache", err).
			WithHint("give --data a writable directory on a local disk with free space, or choose a --cache-size")
	}
	defer func() { err = errors.Join(err, f.close()) }()
	if need > f.ringSize {
		return tooSmall(f.size, need)
	}
	err = f.fill(ctx, runs, need, done)
	if errors.Is(err, errDiskFull) || errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
		return errs.E("", errs.NoSpace, "no room for the disk cache "+path, err).WithHint("free space on its disk, or warm fewer files")
	}
	return err
}

func tooSmall(size int64, need uint64) error {
	enough := need + need/8 + MinSize
	return errs.E("", errs.NoSpace, fmt.Sprintf("the data needs %s, but the disk cache has %s", humanize.IBytes(need), humanize.IBytes(uint64(size))), nil).
		WithHint(fmt.Sprintf("raise --cache-size to %dMiB or more, or warm fewer files", enough>>20))
}

func (f *file) fill(ctx context.Context, runs []Run, need uint64, done func(Run, bool)) error {
	head, err := f.head()
	if err != nil {
		return err
	}
	safe := max(head+need, f.ringSize) - f.ringSize // this fill may overwrite the records before it
	workers, working := errgroup.WithContext(ctx)
	for first := range min(fillWorkers, len(runs)) {
		workers.Go(func() error {
			data := make([]byte, RunPages*cache.PageSize)
			for i := first; i < len(runs) && working.Err() == nil; i += fillWorkers {
				fetched, err := f.keep(working, runs[i], data, safe)
				if err != nil {
					return err
				}
				done(runs[i], fetched)
			}
			return working.Err()
		})
	}
	if err := workers.Wait(); err != nil {
		return err
	}
	if err := f.Sync(); err != nil { // some filesystems report a full disk only now
		return err
	}
	return f.checkHolds(runs)
}

// keep makes sure that the pages of r are intact, and at position safe or later.
func (f *file) keep(ctx context.Context, r Run, data []byte, safe uint64) (fetched bool, err error) {
	var store [RunPages]bool
	for k, page := range r.pages(data) {
		pos, _ := f.find(k)
		missing := !f.get(k, len(page), 0, page)
		store[k.Page-r.Key.Page], fetched = missing || pos < safe, fetched || missing
	}
	if fetched {
		if err := r.Fetch(ctx, data[:r.Len]); err != nil {
			return false, err
		}
	}
	for k, page := range r.pages(data) {
		if store[k.Page-r.Key.Page] {
			if err := f.put(k, page); err != nil {
				return false, err
			}
		}
	}
	return fetched, nil
}

// checkHolds fails if pages have been lost since they were stored.
func (f *file) checkHolds(runs []Run) error {
	if f.inTheWay() {
		return errDiskFull
	}
	if !f.current() {
		return errs.E("", errs.Again, "the disk cache was deleted or replaced meanwhile", nil).
			WithHint("check the free space, give all mounts the same --cache-size or none, and repeat the command")
	}
	for _, r := range runs {
		for k := r.Key; int(k.Page-r.Key.Page)*cache.PageSize < r.Len; k.Page++ {
			if _, found := f.find(k); !found {
				return errs.E("", errs.NoSpace, "the disk cache cannot hold so many blocks beside those that mounts are reading", nil).
					WithHint("raise --cache-size, or warm fewer files")
			}
		}
	}
	return nil
}
