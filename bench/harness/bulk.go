package harness

import (
	"bytes"
	cryptorand "crypto/rand"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/bench/internal/aio"
)

const (
	bulkWorkload = "bulk"
	bulkCall     = 1 << 20 // the length of a sequential read or write
	bulkDepth    = 16
	// bulkPeriod is the distance at which the file's contents repeat. It is a prime number of
	// pages, so that data from another block differs.
	bulkPeriod = 257 * aio.PageSize
)

func (c *Config) bulkSize() uint64 { return c.FileSize / bulkCall * bulkCall }

// bulkFile has the steps of the workload bulk. Each returns how many bytes it has moved.
type bulkFile struct {
	*trial
	size            int64
	pattern, buffer []byte
	queue           *aio.Queue
}

func newBulkFile(t *trial) *bulkFile {
	b := &bulkFile{trial: t, size: int64(t.cfg.bulkSize()), pattern: make([]byte, bulkPeriod+bulkCall), buffer: make([]byte, bulkCall)}
	cryptorand.Read(b.pattern[:bulkPeriod])
	copy(b.pattern[bulkPeriod:], b.pattern)
	return b
}

func bulk(t *trial) {
	b := newBulkFile(t)
	t.do(func() (err error) {
		b.queue, err = aio.New(bulkDepth)
		return err
	})
	if t.err != nil {
		return
	}
	defer b.queue.Close()
	t.measureCost(costedStep{name: "write + fsync", flags: os.O_WRONLY | os.O_CREATE, units: streamUnits, run: b.write})
	for _, step := range []costedStep{
		{name: "cold sequential read", units: streamUnits, run: b.read, check: b.verifyAll},
		{name: "cold 4 KiB read", units: pageUnits, run: b.readScattered},
		{name: "direct 4 KiB read, depth 16", flags: unix.O_DIRECT, units: pageUnits, run: b.readDeep},
	} {
		if t.remount() {
			t.measureCost(step)
		}
	}
}

func (b *bulkFile) contents(offset int64, n int) []byte { return b.pattern[offset%bulkPeriod:][:n] }

func (b *bulkFile) verify(data []byte, offset int64) error {
	if !bytes.Equal(data, b.contents(offset, len(data))) {
		return fmt.Errorf("the %d bytes at offset %d differ from what was written", len(data), offset)
	}
	return nil
}

func (b *bulkFile) sequentially(call func(offset int64) error) error {
	return b.repeat(int(b.size/bulkCall), func(i int) error { return call(int64(i) * bulkCall) })()
}

func (b *bulkFile) write(f *os.File) (int64, error) {
	err := b.sequentially(func(offset int64) error {
		_, err := f.Write(b.contents(offset, bulkCall))
		return err
	})
	return b.size, errors.Join(err, f.Sync())
}

// readAt reads n bytes, and verifies as many as checked.
func (b *bulkFile) readAt(f *os.File, offset int64, n, checked int) error {
	if _, err := f.ReadAt(b.buffer[:n], offset); err != nil {
		return err
	}
	return b.verify(b.buffer[:checked], offset)
}

// read leaves most of the comparing to verifyAll, which is not timed.
func (b *bulkFile) read(f *os.File) (int64, error) {
	return b.size, b.sequentially(func(offset int64) error { return b.readAt(f, offset, bulkCall, aio.PageSize) })
}

func (b *bulkFile) verifyAll(f *os.File) error {
	return b.sequentially(func(offset int64) error { return b.readAt(f, offset, bulkCall, bulkCall) })
}

// randomPages yields the offset of one page in each region, in random order, for at most the configured duration.
func (b *bulkFile) randomPages(region int64) iter.Seq[int64] {
	return func(yield func(int64) bool) {
		end := time.Now().Add(b.cfg.Duration)
		for _, i := range rand.Perm(int(b.size / region)) {
			if !yield(int64(i)*region+rand.N(region/aio.PageSize)*aio.PageSize) || time.Now().After(end) || b.ctx.Err() != nil {
				return
			}
		}
	}
}

func (b *bulkFile) readScattered(f *os.File) (moved int64, err error) {
	if err := unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_RANDOM); err != nil {
		return 0, err
	}
	for offset := range b.randomPages(coldRegion) {
		if err := b.readAt(f, offset, aio.PageSize, aio.PageSize); err != nil {
			return 0, err
		}
		moved += aio.PageSize
	}
	return moved, nil
}

// readDeep reads one page in 16. It submits the reads one by one, as fio does.
func (b *bulkFile) readDeep(f *os.File) (moved int64, err error) {
	fd, started := int(f.Fd()), 0
	for offset := range b.randomPages(16 * aio.PageSize) {
		slot := started
		if started >= bulkDepth {
			if slot, err = b.awaitPage(); err != nil {
				return 0, err
			}
		}
		b.queue.Add(slot, fd, offset)
		if err := b.queue.Submit(); err != nil {
			return 0, err
		}
		started++
	}
	for range min(started, bulkDepth) {
		if _, err := b.awaitPage(); err != nil {
			return 0, err
		}
	}
	return int64(started) * aio.PageSize, nil
}

func (b *bulkFile) awaitPage() (slot int, err error) {
	events, err := b.queue.Wait(1)
	if err != nil {
		return 0, err
	}
	slot = int(events[0].Slot)
	return slot, b.verify(b.queue.Page(slot), b.queue.Offset(slot))
}
