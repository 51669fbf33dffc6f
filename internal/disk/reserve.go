package disk

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
	"agentdrive/internal/sys"
)

const (
	ballastName   = "RESERVE"
	reserveMargin = 32 << 20               // between refusing growth and using the ballast
	ballastStep   = 8 << 20                // released beyond what is missing
	HeldScratch   = 128 << 20              // the most scratch space that the ballast holds
	settleTime    = 200 * time.Millisecond // between two measurements of a filling disk
)

// Reserve keeps free space for writers that cannot handle a full disk, such as
// those that write through a memory mapping. They may write while the floor is
// free. A ballast file holds as much again, out of the reach of other programs,
// and is released piece by piece when the floor is not free.
//
// Safe for concurrent use. A nil Reserve always has space.
type Reserve struct {
	dir                  string
	floor                atomic.Int64
	nearlyLow, low, full atomic.Bool

	borrowing sync.Mutex // held from Borrow until the space is given back; before mu

	mu       sync.Mutex // guards the fields below and the ballast file
	needs    map[string]int64
	scratch  map[string]Scratch
	borrowed bool
}

// Scratch is the space that a writer may take for a while to rewrite its files. A Reserve
// becomes Low before that runs short. Without HasScratch, a writer must Borrow it.
type Scratch struct {
	Bytes int64
	InUse func() int64 // how much of it the writer has taken
}

// NewReserve watches the filesystem of dir, with an initial floor in bytes.
func NewReserve(dir string, floor int64) *Reserve {
	r := &Reserve{dir: dir, needs: map[string]int64{}, scratch: map[string]Scratch{}}
	r.floor.Store(floor)
	return r
}

// SetNeed sets how many bytes the named writer adds to the floor.
func (r *Reserve) SetNeed(writer string, bytes int64) {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.floor.Add(bytes - r.needs[writer])
	r.needs[writer] = bytes
}

// SetScratch sets the named writer's scratch space.
func (r *Reserve) SetScratch(writer string, s Scratch) {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.scratch[writer] = s
	if s.Bytes == 0 {
		delete(r.scratch, writer)
	}
}

// HasScratch reports whether the scratch space of all writers is free, besides the floor.
func (r *Reserve) HasScratch() bool {
	if r == nil {
		return true
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	u, err := OS{}.Usage(r.dir)
	return err == nil && r.coversScratch(u.Free-r.floor.Load())
}

// coversScratch asks the writers only if spare alone is not enough. r.mu must be locked.
func (r *Reserve) coversScratch(spare int64) bool {
	for _, s := range r.scratch {
		spare -= s.Bytes
	}
	for _, s := range r.scratch {
		if spare < 0 {
			spare += min(s.InUse(), s.Bytes)
		}
	}
	return spare >= 0
}

// Borrow frees bytes above the floor, from the ballast if need be, or returns errs.NoSpace.
// Other borrowers wait until giveBack is called.
func (r *Reserve) Borrow(bytes int64) (giveBack func(), err error) {
	if r == nil {
		return func() {}, nil
	}
	r.borrowing.Lock()
	giveBack = func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.borrowed = false
		r.borrowing.Unlock()
	}
	if err := r.lend(bytes); err != nil {
		giveBack()
		return nil, err
	}
	return giveBack, nil
}

func (r *Reserve) lend(bytes int64) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	u, err := OS{}.Usage(r.dir)
	if err != nil {
		return err
	}
	r.borrowed = true
	missing, held := r.floor.Load()+bytes-u.Free, r.held()
	switch {
	case missing > held:
		return errs.E("disk.reserve", errs.NoSpace, fmt.Sprintf("%s lacks %d MiB of scratch space", r.dir, (missing-held)>>20+1), nil)
	case missing > 0:
		return r.resize(held - missing)
	}
	return nil
}

// Low reports whether work that adds data should be refused.
func (r *Reserve) Low() bool { return r != nil && r.low.Load() }

// earlyMargin is how long before Low a reserve is NearlyLow.
const earlyMargin = 256 << 20

// NearlyLow reports whether data that may expire early should.
func (r *Reserve) NearlyLow() bool { return r != nil && r.nearlyLow.Load() }

// Full reports whether the ballast is used up and writers have to wait.
func (r *Reserve) Full() bool { return r != nil && r.full.Load() }

// Refresh measures the disk, refills the ballast if there is space, and clears
// Low and Full when they no longer hold. The owner calls it periodically.
func (r *Reserve) Refresh() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	u, err := OS{}.Usage(r.dir)
	if err != nil {
		return err
	}
	floor, held := r.floor.Load(), r.held()
	var scratch int64
	for _, s := range r.scratch {
		scratch += s.Bytes
	}
	target := floor + reserveMargin + min(scratch, HeldScratch)
	available := u.Free + held
	r.full.Store(available < floor)
	spare := available - target - floor - reserveMargin
	if r.low.Load() {
		spare -= reserveMargin // keeps Low from flapping with temporary files
	}
	r.low.Store(!r.coversScratch(spare))
	r.nearlyLow.Store(!r.coversScratch(spare - earlyMargin))
	if r.borrowed {
		return nil
	}
	if size := min(target, available-target); size >= held+1<<20 || held >= target+1<<20 {
		return r.resize(max(size, min(held, target)))
	}
	return nil
}

// Check returns errs.NoSpace unless the floor is free. It leaves the ballast alone.
func (r *Reserve) Check() error {
	if r == nil {
		return nil
	}
	u, err := OS{}.Usage(r.dir)
	if err != nil {
		return err
	}
	floor := r.floor.Load()
	if u.Free >= floor {
		return nil
	}
	r.low.Store(true)
	return errs.E("disk.reserve", errs.NoSpace, fmt.Sprintf("disk full: %s has %d MiB free and needs %d MiB", r.dir, u.Free>>20, floor>>20), nil).
		WithHint("free space on that filesystem or enlarge it; do not remove files from the data directory")
}

// Ensure is Check, but releases ballast if that frees the floor.
func (r *Reserve) Ensure() error {
	if err := r.Check(); !errs.Is(err, errs.NoSpace) {
		return err
	}
	free, err := r.settledFree()
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.Check() == nil { // another writer has released enough
		return nil
	}
	missing, held := r.floor.Load()-free, r.held()
	r.full.Store(missing > held)
	if missing > 0 && missing <= held {
		if err := r.resize(max(0, held-missing-ballastStep)); err != nil {
			return err
		}
	}
	return r.Check()
}

// Wait repeats Ensure until there is space or stop is closed.
func (r *Reserve) Wait(stop <-chan struct{}) error {
	for {
		err := r.Ensure()
		if !errs.Is(err, errs.NoSpace) {
			return err
		}
		select {
		case <-stop:
			return err
		case <-time.After(settleTime):
		}
	}
}

// settledFree returns the free space once it has stopped falling fast, or after
// 2 s. A program that is filling the disk should fail before it gets the ballast.
func (r *Reserve) settledFree() (int64, error) {
	u, err := OS{}.Usage(r.dir)
	for i := 0; err == nil && i < 10; i++ {
		before := u.Free
		time.Sleep(settleTime)
		if u, err = (OS{}).Usage(r.dir); before-u.Free < 1<<20 {
			break
		}
	}
	return u.Free, err
}

// held returns the bytes allocated to the ballast.
func (r *Reserve) held() int64 {
	var st unix.Stat_t
	if unix.Stat(filepath.Join(r.dir, ballastName), &st) != nil {
		return 0
	}
	return st.Blocks * 512
}

// resize allocates size bytes beyond the end of the empty ballast file, so that
// backups do not copy them. Without fallocate there is no ballast, and Low
// requires the same amount as free space.
func (r *Reserve) resize(size int64) error {
	name := filepath.Join(r.dir, ballastName)
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE, 0o644)
	if err != nil {
		return wrap("reserve", name, err)
	}
	if size < r.held() {
		// The sync commits the journal, which makes the blocks available.
		err = errors.Join(f.Truncate(0), f.Sync())
	}
	if err == nil && size > 0 {
		err = eintr(func() error { return sys.Allocate(int(f.Fd()), size, true) })
		if err == unix.EOPNOTSUPP || err == unix.ENOSPC {
			err = nil
		}
	}
	return wrap("reserve", name, errors.Join(err, f.Close()))
}
