package fuseclient

import (
	"context"
	"encoding/binary"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/fuseclient/cache"
	"agentdrive/fuseclient/core"
	"agentdrive/internal/iobuf"
	"agentdrive/metaserver/meta"
)

const mib = 1 << 20

// remoteFile is read through a readAhead and a cache, in the virtual time of synctest.
type remoteFile struct {
	t     *testing.T
	size  uint64
	ahead readAhead
	cache *cache.Cache

	delay, perMiB time.Duration // of the link
	mu            sync.Mutex
	freeAt        time.Time
	fetched       uint64
	longestQueue  time.Duration
}

func newRemoteFile(t *testing.T, size uint64, delay, perMiB time.Duration) *remoteFile {
	f := &remoteFile{t: t, size: size, cache: cache.New(64 * mib), delay: delay, perMiB: perMiB}
	f.ahead.limit = 32 * mib
	f.ahead.plan = func(_ context.Context, r core.ReadFile) (*core.FilePlan, error) {
		return f.plan(r.Off, uint64(r.Len)), nil
	}
	f.ahead.reserve = func(p core.Piece) func(context.Context) error {
		if load := f.cache.Reserve(p.Block.ID, p.Block.Len, p.BlockOff, p.Len, false); load != nil {
			return func(ctx context.Context) error { return load(ctx, f.fetch) }
		}
		return nil
	}
	t.Cleanup(f.ahead.close)
	return f
}

func (f *remoteFile) plan(off, length uint64) *core.FilePlan {
	plan := &core.FilePlan{Attr: meta.Attr{Ino: 2, Size: f.size}, Off: off, Cached: true}
	for end := min(off+length, f.size); off < end; {
		n := min(end-off, chunk.MaxBlock-off%chunk.MaxBlock)
		block := &meta.BlockRef{ID: chunk.BlockID{byte(off / chunk.MaxBlock)}, Len: chunk.MaxBlock}
		plan.Pieces, off = append(plan.Pieces, core.Piece{Block: block, BlockOff: uint32(off % chunk.MaxBlock), Len: uint32(n)}), off+n
	}
	return plan
}

// fetch marks each page with its offset in the file.
func (f *remoteFile) fetch(_ context.Context, id chunk.BlockID, off uint32, dst []byte) error {
	f.mu.Lock()
	queue := max(time.Until(f.freeAt), 0) + f.perMiB*time.Duration(len(dst))/mib
	f.freeAt, f.fetched, f.longestQueue = time.Now().Add(queue), f.fetched+uint64(len(dst)), max(f.longestQueue, queue)
	f.mu.Unlock()
	time.Sleep(queue + f.delay)
	for at := 0; at < len(dst); at += 4096 {
		binary.BigEndian.PutUint32(dst[at:], uint32(id[0])*chunk.MaxBlock+off+uint32(at))
	}
	return nil
}

// read makes requests of up to 1 MiB, as the kernel does.
func (f *remoteFile) read(off, length uint64) {
	for end := off + length; off < end; {
		plan, read := f.plan(off, min(end-off, mib)), f.cache.Read
		if f.ahead.observe(f.t.Context(), plan) {
			read = f.cache.ReadScattered
		}
		for _, p := range plan.Pieces {
			dst := iobuf.Get(int(p.Len))
			if err := read(f.t.Context(), p.Block.ID, p.Block.Len, p.BlockOff, dst.Bytes, f.fetch); err != nil {
				f.t.Error(err)
			}
			for at := 0; at < len(dst.Bytes); at, off = at+4096, off+4096 {
				if got := binary.BigEndian.Uint32(dst.Bytes[at:]); got != uint32(off) {
					f.t.Errorf("the page at %d has the data from %d", off, got)
				}
			}
			dst.Free()
		}
		time.Sleep(time.Microsecond)
	}
}

func TestStreamFillsItsLink(t *testing.T) {
	const size = 256 * mib
	for _, c := range []struct {
		delay, perMiB time.Duration
		start, step   uint64
	}{
		{time.Millisecond, 2 * time.Millisecond, 0, mib},
		{20 * time.Millisecond, 2 * time.Millisecond, 0, mib},
		{20 * time.Millisecond, 8 * time.Millisecond, 9*mib + 4096, 256 << 10}, // as on a volume
		{80 * time.Millisecond, time.Second, 0, 64 << 10},
	} {
		synctest.Test(t, func(t *testing.T) {
			f, began := newRemoteFile(t, c.start+size, c.delay, c.perMiB), time.Now()
			for off := c.start; off < f.size; off += c.step {
				f.read(off, c.step)
			}
			f.ahead.close()
			if took, least := time.Since(began), size/mib*c.perMiB; took > least*3/2 {
				t.Errorf("%+v: took %v, and the link needs %v", c, took, least)
			}
			if f.fetched > size*102/100 || f.cache.Bytes() > 16*mib {
				t.Errorf("%+v: fetched %d MiB, and kept %d", c, f.fetched/mib, f.cache.Bytes()/mib)
			}
			if f.longestQueue > 6*(c.delay+c.perMiB)+maxStall {
				t.Errorf("%+v: a fetch queued for %v", c, f.longestQueue)
			}
		})
	}
}

func TestRandomReadsFetchWhatWasAsked(t *testing.T) {
	const size = 1000 * mib
	for length := uint64(4096); length <= 8*mib; length *= 2 {
		for _, strided := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				f, rng := newRemoteFile(t, size, time.Millisecond, time.Millisecond), rand.New(rand.NewPCG(length, 1))
				reads := min(2000, 200*mib/length)
				for i := range reads {
					if strided {
						f.read(i*max(3*length, cache.PageSize), length)
					} else {
						f.read(rng.Uint64N(size/length)*length, length)
					}
				}
				f.ahead.close()
				if ratio := float64(f.fetched) / float64(reads*length); ratio > 1.2 {
					t.Errorf("reads of %d KiB, strided %v: %.2f bytes for each byte", length>>10, strided, ratio)
				}
			})
		}
	}
}

func TestColdStreamFetchesWholeBlocks(t *testing.T) {
	f, fetched := &remoteFile{size: 200*mib + 5}, uint64(0)
	for i := range uint64(200) {
		s, _ := f.ahead.followLocked(f.plan((i^1)*mib, mib)) // each pair of reads arrives in the wrong order
		from, to := s.due(f.size, maxReadAhead, true)
		if from == to {
			continue
		}
		read := (i + 1) * mib
		if fetched > 0 && from != fetched || to > read+mib+min(read, maxReadAhead) || to%chunk.MaxBlock != 0 && to != f.size {
			t.Fatalf("after %d MiB and a fetch up to %d, the next is from %d to %d", i+1, fetched, from, to)
		}
		fetched = to
	}
	if fetched != f.size {
		t.Errorf("fetched ahead up to %d of %d", fetched, f.size)
	}
}

func TestRandomReadsDisplaceNoStream(t *testing.T) {
	f := &remoteFile{size: 1000 * mib}
	stream, _ := f.ahead.followLocked(f.plan(0, mib))
	stream.due(f.size, maxReadAhead, false)
	for i := range uint64(10 * readAheadStreams) {
		f.ahead.followLocked(f.plan((100+i)*mib, 4096))
	}
	if again, _ := f.ahead.followLocked(f.plan(mib, mib)); again != stream {
		t.Error("the stream has started over")
	}
}
