package cache

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
)

// origin serves blocks and counts what is fetched.
type origin struct {
	data map[chunk.BlockID][]byte

	mu      sync.Mutex // guards the fields below
	fetches map[pageKey]int
	fail    error
}

func (o *origin) fetch(_ context.Context, id chunk.BlockID, off uint32, dst []byte) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.fail != nil {
		return o.fail
	}
	o.fetches[pageKey{id, off / PageSize}]++
	copy(dst, o.data[id][off:])
	return nil
}

func newOrigin(r *rand.Rand, sizes ...int) (*origin, []chunk.BlockID) {
	o := &origin{data: map[chunk.BlockID][]byte{}, fetches: map[pageKey]int{}}
	var ids []chunk.BlockID
	for i, n := range sizes {
		id := chunk.BlockID{byte(i + 1)}
		b := make([]byte, n)
		for j := range b {
			b[j] = byte(r.Uint32())
		}
		o.data[id] = b
		ids = append(ids, id)
	}
	return o, ids
}

func TestReadsEqualTheOrigin(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	o, ids := newOrigin(r, 1, PageSize-1, PageSize, PageSize+1, 3*PageSize+17)
	c := New(2 * PageSize) // smaller than what is read: pages come and go
	for range 500 {
		id := ids[r.IntN(len(ids))]
		b := o.data[id]
		off := r.IntN(len(b))
		dst := make([]byte, r.IntN(len(b)-off)+1)
		if err := c.Read(t.Context(), id, uint32(len(b)), uint32(off), dst, o.fetch); err != nil {
			t.Fatal(err)
		}
		if !bytes.Equal(dst, b[off:off+len(dst)]) {
			t.Fatalf("block of %d bytes differs at %d+%d", len(b), off, len(dst))
		}
		if c.Bytes() > 2*PageSize {
			t.Fatalf("%d bytes are held", c.Bytes())
		}
	}
}

func TestPagesAreFetchedOnce(t *testing.T) {
	o, ids := newOrigin(rand.New(rand.NewPCG(1, 2)), 4*PageSize)
	c := New(1 << 30)
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for i := range uint32(4) {
				if err := c.Read(t.Context(), ids[0], 4*PageSize, i*PageSize, make([]byte, PageSize), o.fetch); err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	for k, n := range o.fetches {
		if n != 1 {
			t.Errorf("page %d was fetched %d times", k.index, n)
		}
	}
}

// A long read is one fetch, leaves nothing behind, and takes what is here; the
// second one is kept.
func TestLongReadsPass(t *testing.T) {
	const size = 6*PageSize + 10
	o, ids := newOrigin(rand.New(rand.NewPCG(1, 5)), size)
	c := New(1 << 30)
	read := func(off uint32, n int) {
		t.Helper()
		dst := make([]byte, n)
		if err := c.Read(t.Context(), ids[0], size, off, dst, o.fetch); err != nil || !bytes.Equal(dst, o.data[ids[0]][off:][:n]) {
			t.Fatalf("%d bytes at %d differ, or %v", n, off, err)
		}
	}
	read(0, size)
	if c.Bytes() != 0 || len(o.fetches) != 1 {
		t.Errorf("%d bytes are held after %d fetches", c.Bytes(), len(o.fetches))
	}
	read(0, size)
	clear(o.fetches)
	read(0, size)
	if c.Bytes() != size || len(o.fetches) != 0 {
		t.Errorf("%d bytes are held after the second read; the third fetched %v", c.Bytes(), o.fetches)
	}
	c = New(1 << 30)
	read(3*PageSize+5, shortRead+1)
	clear(o.fetches)
	read(0, size)
	if c.Bytes() != PageSize || len(o.fetches) != 2 || o.fetches[pageKey{ids[0], 3}] != 0 {
		t.Errorf("%d bytes are held; fetched %v", c.Bytes(), o.fetches)
	}
}

// What is read in turns that do not fit is never kept, nor remembered for long.
func TestStreamsBeyondTheCache(t *testing.T) {
	const size = 8 * PageSize
	o, ids := newOrigin(rand.New(rand.NewPCG(1, 6)), size, size, size)
	c := New(size)
	for range 4 {
		for _, id := range ids {
			if err := c.Read(t.Context(), id, size, 0, make([]byte, size), o.fetch); err != nil {
				t.Fatal(err)
			}
		}
	}
	if c.Bytes() != 0 || len(c.passed) > 2*size/PageSize {
		t.Errorf("%d bytes are held, %d pages remembered", c.Bytes(), len(c.passed))
	}
}

func TestFailuresAreNotKept(t *testing.T) {
	o, ids := newOrigin(rand.New(rand.NewPCG(1, 3)), PageSize)
	c := New(1 << 30)
	o.fail = errors.New("away")
	dst := make([]byte, 10)
	if err := c.Read(t.Context(), ids[0], PageSize, 0, dst, o.fetch); !errors.Is(err, o.fail) {
		t.Fatalf("error %v", err)
	}
	o.fail = nil
	if err := c.Read(t.Context(), ids[0], PageSize, 0, dst, o.fetch); err != nil {
		t.Fatal(err)
	}
}

// A map of a file that reaches beyond its block is told, not read as garbage.
func TestBeyondTheBlock(t *testing.T) {
	o, ids := newOrigin(rand.New(rand.NewPCG(1, 4)), PageSize+100)
	c := New(1 << 30)
	for _, r := range []struct{ off, n uint32 }{{0, PageSize + 101}, {PageSize + 99, 2}, {PageSize + 100, 1}, {2 * PageSize, 1}, {1<<32 - 1, 10}} {
		if err := c.Read(t.Context(), ids[0], PageSize+100, r.off, make([]byte, r.n), o.fetch); !errs.Is(err, errs.Corrupt) {
			t.Errorf("%d bytes from %d on: %v", r.n, r.off, err)
		}
	}
	if err := c.Read(t.Context(), ids[0], PageSize+100, PageSize+99, make([]byte, 1), o.fetch); err != nil {
		t.Errorf("the last byte: %v", err)
	}
}

// Who waits for another's fetch and is interrupted hears of that.
func TestWaiterIsInterrupted(t *testing.T) {
	c := New(1 << 30)
	began, end := make(chan bool), make(chan bool)
	slow := func(context.Context, chunk.BlockID, uint32, []byte) error {
		close(began)
		<-end
		return nil
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := c.Read(context.Background(), chunk.BlockID{1}, 10, 0, make([]byte, 10), slow); err != nil {
			t.Error(err)
		}
	})
	<-began
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := c.Read(ctx, chunk.BlockID{1}, 10, 0, make([]byte, 10), slow); !errs.Is(err, errs.Canceled) {
		t.Errorf("got %v", err)
	}
	close(end)
	wg.Wait()
}

func TestShortReadsLoadAPageOnlyWhenRepeated(t *testing.T) {
	o, ids := newOrigin(rand.New(rand.NewPCG(1, 9)), 2*PageSize)
	c := New(1 << 30)
	fetched := 0
	fetch := func(ctx context.Context, id chunk.BlockID, off uint32, dst []byte) error {
		fetched += len(dst)
		return o.fetch(ctx, id, off, dst)
	}
	dst := make([]byte, 4096)
	for i := range 10 {
		off := i * len(dst)
		if err := c.Read(t.Context(), ids[0], 2*PageSize, uint32(off), dst, fetch); err != nil || !bytes.Equal(dst, o.data[ids[0]][off:][:len(dst)]) {
			t.Fatalf("read %d: wrong data or %v", i, err)
		}
		want := (i + 1) * len(dst)
		if i >= shortMisses {
			want = shortMisses*len(dst) + PageSize
		}
		if fetched != want {
			t.Fatalf("%d bytes fetched after read %d, want %d", fetched, i, want)
		}
	}
}

func TestLoadedPagesAreCopied(t *testing.T) {
	o, ids := newOrigin(rand.New(rand.NewPCG(1, 10)), 2*PageSize+10)
	c := New(1 << 30)
	if err := c.Load(t.Context(), ids[0], 2*PageSize+10, 2*PageSize-1, 2, o.fetch); err != nil {
		t.Fatal(err)
	}
	dst := make([]byte, 10)
	for off, want := range map[uint32]bool{0: false, PageSize: true, 2*PageSize - 1: false, 2 * PageSize: true, 2*PageSize + 1: false} {
		if got := c.Copy(ids[0], off, dst); got != want || got && !bytes.Equal(dst, o.data[ids[0]][off:][:10]) {
			t.Errorf("offset %d: copied %v, want %v, or wrong data", off, got, want)
		}
	}
}

func TestLoadAtOnceMakesOneFetch(t *testing.T) {
	const size = 3*PageSize + 10
	o, ids := newOrigin(rand.New(rand.NewPCG(1, 11)), size)
	c := New(1 << 30)
	o.fail = errs.E("", errs.Unavailable, "down", nil)
	if err := c.LoadAtOnce(t.Context(), ids[0], size, 0, size, o.fetch); err == nil || c.Bytes() > 0 {
		t.Fatalf("a failed fetch gives %v, and leaves %d bytes", err, c.Bytes())
	}
	o.fail = nil
	got := make([]byte, size)
	for _, err := range []error{
		c.Load(t.Context(), ids[0], size, 2*PageSize, 1, o.fetch),
		c.LoadAtOnce(t.Context(), ids[0], size, 5, size-5, o.fetch),
		c.Read(t.Context(), ids[0], size, 0, got, o.fetch),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	if !bytes.Equal(got, o.data[ids[0]]) || len(o.fetches) != 2 || c.Bytes() != 5*PageSize { // the buffer has room for the page that was there
		t.Errorf("wrong data, or %d bytes after the fetches %v", c.Bytes(), o.fetches)
	}
}

func TestScatteredReadsWasteLittleAndLoadAHotFile(t *testing.T) {
	const blocks = 8
	for _, p := range []struct{ length, count, stride uint32 }{{4096, 1, 0}, {110 << 10, 1, 0}, {PageSize, 1, 0}, {4096, 4, 4096}, {4096, 64, 32 << 10}} {
		c, rng, dst := New(1<<30), rand.New(rand.NewPCG(1, 12)), make([]byte, p.length)
		var fetched atomic.Int64
		fetch := func(_ context.Context, _ chunk.BlockID, _ uint32, dst []byte) error {
			fetched.Add(int64(len(dst)))
			return nil
		}
		for asked := int64(0); asked < 8*blocks*chunk.MaxBlock; {
			id, off := chunk.BlockID{byte(rng.IntN(blocks))}, rng.Uint32N(chunk.MaxBlock-p.length-p.count*p.stride)
			for i := range p.count {
				if err := c.ReadScattered(t.Context(), id, chunk.MaxBlock, off+i*p.stride, dst, fetch); err != nil {
					t.Fatal(err)
				}
				asked += int64(p.length)
			}
			if got := fetched.Load(); got > asked*6/5+maxDebt || got > 3*blocks*chunk.MaxBlock {
				t.Fatalf("%+v: fetched %d KiB for reads of %d KiB", p, got>>10, asked>>10)
			}
		}
	}
}

func TestBorrowedPageOutlivesItsEviction(t *testing.T) {
	o, ids := newOrigin(rand.New(rand.NewPCG(1, 13)), PageSize, PageSize, PageSize)
	c := New(PageSize)
	var borrowed [][]byte
	for _, id := range ids {
		if err := c.Reserve(id, PageSize, 0, PageSize, false)(t.Context(), o.fetch); err != nil {
			t.Fatal(err)
		}
		data, release := c.Borrow(t.Context(), id, 0, PageSize)
		defer release()
		borrowed = append(borrowed, data)
	}
	for i, id := range ids {
		if !bytes.Equal(borrowed[i], o.data[id]) || c.Bytes() > 0 {
			t.Errorf("page %d has changed, or %d bytes that were read are still cached", i, c.Bytes())
		}
	}
}

func TestPagesOfTwoStreamsStay(t *testing.T) {
	o, ids := newOrigin(rand.New(rand.NewPCG(1, 14)), PageSize)
	c, dst := New(1<<30), make([]byte, PageSize)
	load := c.Reserve(ids[0], PageSize, 0, PageSize, false)
	if c.Reserve(ids[0], PageSize, 0, PageSize, false) != nil {
		t.Error("the second stream fetches the page too")
	}
	if err := load(t.Context(), o.fetch); err != nil {
		t.Fatal(err)
	}
	for stream := range 2 {
		if !c.Copy(ids[0], 0, dst) {
			t.Errorf("stream %d misses the page", stream)
		}
	}
}

// scatteredReader counts the requests and bytes of reads from a file of whole blocks.
type scatteredReader struct {
	t                       *testing.T
	cache                   *Cache
	asked, fetches, fetched atomic.Int64
}

func (r *scatteredReader) read(at, n int) {
	r.asked.Add(int64(n))
	fetch := func(_ context.Context, _ chunk.BlockID, _ uint32, dst []byte) error {
		r.fetches.Add(1)
		r.fetched.Add(int64(len(dst)))
		return nil
	}
	id := chunk.BlockID{byte(at / chunk.MaxBlock)}
	if err := r.cache.ReadScattered(r.t.Context(), id, chunk.MaxBlock, uint32(at%chunk.MaxBlock), make([]byte, n), fetch); err != nil {
		r.t.Fatal(err)
	}
}

// readTree reads like grep -r on a volume: the files of a directory are side by side, and are read in another order.
func (r *scatteredReader) readTree(rng *rand.Rand, size, directory, file int) {
	for _, d := range rng.Perm(size / directory) {
		for _, f := range rng.Perm(directory / file) {
			r.read(d*directory+f*file, file)
		}
	}
}

func TestNearbyScatteredReadsLoadPages(t *testing.T) {
	const size, file = 64 << 20, 8 << 10
	for _, directory := range []int{PageSize / 2, PageSize, 4 * PageSize, 16 * PageSize} {
		r := &scatteredReader{t: t, cache: New(size)}
		r.readTree(rand.New(rand.NewPCG(1, 13)), size, directory, file)
		if r.fetches.Load() > 2*size/PageSize || r.fetched.Load() > size*9/8 {
			t.Errorf("directories of %d KiB: %d fetches of %d KiB for %d files of %d KiB", directory>>10, r.fetches.Load(), r.fetched.Load()>>10, size/file, size>>10)
		}
	}
}

func TestRandomReadsFetchLittleMoreThanTheyAskFor(t *testing.T) {
	const size, tree, length = 256 << 20, 16 << 20, 4 << 10
	for _, c := range []struct {
		name              string
		cache, from, span int
		afterTree         bool
		allowance         int64
	}{
		{name: "large file", cache: 32 << 20, span: size, allowance: maxDebt},
		{name: "small file that exceeds the cache", cache: 1 << 20, span: 4 << 20, allowance: maxDebt},
		{name: "after a tree", cache: 32 << 20, from: tree, span: size, afterTree: true, allowance: 6 << 20},
	} {
		r, rng := &scatteredReader{t: t, cache: New(int64(c.cache))}, rand.New(rand.NewPCG(1, 15))
		if c.afterTree {
			(&scatteredReader{t: t, cache: r.cache}).readTree(rng, tree, 4*PageSize, 2*length)
		}
		const reads = 10000
		for range reads {
			r.read(c.from+rng.IntN(c.span/length)*length, length)
		}
		if r.fetches.Load() > reads || r.fetched.Load() > r.asked.Load()*9/8+c.allowance {
			t.Errorf("%s: %d fetches of %d KiB for %d reads of %d KiB", c.name, r.fetches.Load(), r.fetched.Load()>>10, reads, r.asked.Load()>>10)
		}
	}
}
