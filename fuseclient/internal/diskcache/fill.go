package diskcache

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
	"sync"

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
	if lacksRoom(path, size, need) {
		return noRoom(path, errDiskFull)
	}
	f, err := openFile(path, size, 0, true)
	if errors.Is(err, unix.EFBIG) {
		return errs.E("", errs.TooBig, fmt.Sprintf("the disk cache %s cannot have %s", path, humanize.IBytes(uint64(size))), unix.EFBIG).WithHint("choose a smaller --cache-size")
	} else if err != nil {
		return errs.E("", errs.IO, "cannot use "+path+" as the disk cache", err).
			WithHint("give --data a writable directory on a local disk with free space, or choose a --cache-size")
	}
	defer func() { err = errors.Join(err, f.close()) }()
	if need > f.ringSize {
		return tooSmall(f.size, need)
	}
	err = f.fill(ctx, runs, done)
	if errors.Is(err, errDiskFull) || errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
		return noRoom(path, err)
	}
	return err
}

func noRoom(path string, err error) error {
	return errs.E("", errs.NoSpace, "no room for the disk cache "+path, err).WithHint("free space on its disk, or warm fewer files")
}

func tooSmall(size int64, need uint64) error {
	enough := need + need/8 + MinSize
	return errs.E("", errs.NoSpace, fmt.Sprintf("the data needs %s, but the disk cache has %s", humanize.IBytes(need), humanize.IBytes(uint64(size))), nil).
		WithHint(fmt.Sprintf("raise --cache-size to %dMiB or more, or warm fewer files", enough>>20))
}

// runBuffers hold the data of a Run.
var runBuffers = sync.Pool{New: func() any { return new([RunPages * cache.PageSize]byte) }}

// absent is the position of a run that the cache lacks in whole or in part.
const absent = math.MaxUint64

// placedRun is a run with the position of its oldest record.
type placedRun struct {
	Run
	pos uint64
}

// eachRun calls fn concurrently, starting the calls in order, with a buffer for the run.
func eachRun(ctx context.Context, runs []placedRun, fn func(ctx context.Context, r *placedRun, data []byte) error) error {
	workers, working := errgroup.WithContext(ctx)
	workers.SetLimit(fillWorkers)
	for i := 0; i < len(runs) && working.Err() == nil; i++ {
		workers.Go(func() error {
			data := runBuffers.Get().(*[RunPages * cache.PageSize]byte)
			defer runBuffers.Put(data)
			return fn(working, &runs[i], data[:])
		})
	}
	if err := workers.Wait(); err != nil {
		return err
	}
	return ctx.Err()
}

func (f *file) fill(ctx context.Context, runs []Run, done func(Run, bool)) error {
	placed, err := f.place(ctx, runs)
	if err != nil {
		return err
	}
	head, err := f.head()
	if err != nil {
		return err
	}
	safe := f.safePosition(placed, head)
	if err := eachRun(ctx, placed, func(ctx context.Context, r *placedRun, data []byte) (err error) {
		fetched := false
		if r.pos == absent || r.pos < safe {
			fetched, err = f.keep(ctx, r.Run, data, safe)
		}
		if err == nil {
			done(r.Run, fetched)
		}
		return err
	}); err != nil {
		return err
	}
	if err := f.Sync(); err != nil { // some filesystems report a full disk only now
		return err
	}
	return f.checkHolds(runs)
}

// place verifies what the cache has of runs. It returns them in the order in which the ring
// overwrites them, and the absent ones last.
func (f *file) place(ctx context.Context, runs []Run) ([]placedRun, error) {
	placed := make([]placedRun, len(runs))
	for i, r := range runs {
		placed[i] = placedRun{r, absent}
	}
	err := eachRun(ctx, placed, func(_ context.Context, r *placedRun, data []byte) error {
		oldest := uint64(absent)
		for k, page := range r.pages(data) {
			pos, found := f.find(k)
			if !found || !f.get(k, len(page), 0, page) {
				return nil
			}
			oldest = min(oldest, pos)
		}
		r.pos = oldest
		return nil
	})
	slices.SortStableFunc(placed, func(a, b placedRun) int { return cmp.Compare(a.pos, b.pos) })
	return placed, err
}

// safePosition returns the first position that survives storing the absent runs, and storing
// again those that this would overwrite.
func (f *file) safePosition(placed []placedRun, head uint64) uint64 {
	end := head
	for _, r := range placed {
		if r.pos == absent {
			end += uint64(sealedLen(r.Len))
		}
	}
	if end == head {
		return 0
	}
	end += recordBytes // what the end of the ring may waste
	for _, r := range placed {
		if r.pos != absent && r.pos+f.ringSize < end {
			end += uint64(sealedLen(r.Len))
		}
	}
	return max(end, f.ringSize) - f.ringSize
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
