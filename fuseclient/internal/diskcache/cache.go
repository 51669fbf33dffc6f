package diskcache

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/fuseclient/cache"
	"agentdrive/internal/disk"
	"agentdrive/internal/obs"
)

const (
	queuePages = 128 // pages waiting to be written; more are dropped
	retryAfter = 5 * time.Second
	checkEvery = time.Second
	// maxQueueWait is how long a costly fetch waits for room in the queue, so that a stuck disk cannot stop reads.
	maxQueueWait = time.Second
)

// Cache is an open disk cache. Only costly reads wait for its writes (see Through), and reads miss while its disk hangs.
// If another process replaces the file, the cache follows. Safe for concurrent use.
type Cache struct {
	path     string
	size     int64
	keepFree int
	log      *slog.Logger
	queue    chan write
	stop     chan struct{}
	done     chan struct{}
	optional disk.Optional

	mu   sync.RWMutex // guards file, which only writeLoop changes; leaf
	file *file        // nil while it cannot be opened

	hits, misses, failures *obs.Counter
}

// write is a page on its way to the file.
type write struct {
	key Key
	buf *[recordBytes]byte
	len int
}

// Open opens or creates the cache file at path, which never grows beyond size bytes. One of
// another size is replaced, unless size is Automatic. Reads work without the file, so only an
// invalid size is an error. An automatic file is deleted when less than keepFree percent of its disk is free.
func Open(path string, size int64, keepFree int, reg *obs.Registry, log *slog.Logger) (*Cache, error) {
	if err := checkSize(size); err != nil {
		return nil, err
	}
	c := &Cache{
		path: path, size: size, keepFree: keepFree, log: log, queue: make(chan write, queuePages), stop: make(chan struct{}), done: make(chan struct{}),
		hits:     reg.Counter("agentdrive_client_disk_cache_hit_bytes_total", "Bytes read from the disk cache"),
		misses:   reg.Counter("agentdrive_client_disk_cache_miss_bytes_total", "Bytes fetched from chunk servers because the disk cache lacked them"),
		failures: reg.Counter("agentdrive_client_disk_cache_write_errors_total", "Failed writes to the disk cache"),
	}
	opened := make(chan struct{})
	go func() {
		f, err := openFile(path, size, keepFree, true)
		if err != nil && size == Automatic {
			log.Info("no disk cache; reads use the chunk servers", "file", path, "why", err)
		} else if err != nil {
			log.Warn("cannot open the disk cache; reads use the chunk servers", "file", path, "err", err)
		}
		_ = c.use(f) // there is no old file
		close(opened)
		c.writeLoop()
	}()
	select {
	case <-opened:
	case <-time.After(disk.HangTime):
		log.Warn("the disk cache does not open; reads use the chunk servers until it does", "file", path)
	}
	return c, nil
}

// Close writes the queued pages and closes the file.
func (c *Cache) Close() error {
	close(c.stop)
	<-c.done
	return c.use(nil)
}

// use replaces the file, and closes the old one.
func (c *Cache) use(f *file) error {
	if f != nil {
		f.optional = &c.optional
	}
	c.mu.Lock()
	old := c.file
	c.file = f
	c.mu.Unlock()
	if old == nil {
		return nil
	}
	return old.close()
}

// Read fills dst with the bytes at off of the block of k, which has blockLen bytes, and reports
// whether the cache had them all. After a miss dst may hold anything.
func (c *Cache) Read(k Key, blockLen, off uint32, dst []byte) bool {
	if c.readPrefix(k, blockLen, off, dst) < len(dst) {
		return false
	}
	c.hits.Add(uint64(len(dst)))
	return true
}

// Through returns a function that reads the block of k, which has blockLen bytes, from
// the cache. It fetches everything from the first missing page on, and stores the
// whole pages among that. If the disk is slower than the fetches, pages are dropped, unless
// they are costly to fetch again, as those from S3 are. The function then waits for the disk.
func (c *Cache) Through(k Key, blockLen uint32, costly bool, fetch cache.Fetch) cache.Fetch {
	return func(ctx context.Context, id chunk.BlockID, off uint32, dst []byte) error {
		n := c.readPrefix(k, blockLen, off, dst)
		c.hits.Add(uint64(n))
		if dst, off = dst[n:], off+uint32(n); len(dst) == 0 {
			return nil
		}
		if err := fetch(ctx, id, off, dst); err != nil {
			return err
		}
		c.misses.Add(uint64(len(dst)))
		patience := time.Duration(0)
		if costly {
			patience = maxQueueWait
		}
		c.store(k, blockLen, off, dst, patience)
		return nil
	}
}

// readPrefix fills dst up to the first missing page, and returns how many bytes that is.
func (c *Cache) readPrefix(k Key, blockLen, off uint32, dst []byte) int {
	c.mu.RLock()
	defer c.mu.RUnlock()
	if c.file == nil || uint64(off)+uint64(len(dst)) > uint64(blockLen) {
		return 0
	}
	done := 0
	for done < len(dst) {
		at := int(off) + done
		k.Page = uint32(at / cache.PageSize)
		length, skip := k.length(blockLen), at%cache.PageSize
		part := dst[done:min(len(dst), done+length-skip)]
		if !c.file.get(k, length, skip, part) {
			break
		}
		done += len(part)
	}
	return done
}

// store queues copies of the whole pages in data, which lies at off. It waits for room for at most patience.
func (c *Cache) store(k Key, blockLen, off uint32, data []byte, patience time.Duration) {
	c.mu.RLock()
	hasFile := c.file != nil
	c.mu.RUnlock() // before the wait, because writeLoop may need the lock
	if !hasFile {
		return
	}
	deadline := time.Now().Add(patience)
	for k.Page = (off + cache.PageSize - 1) / cache.PageSize; k.Page*cache.PageSize < blockLen; k.Page++ {
		start := k.Page * cache.PageSize
		end := min(start+cache.PageSize, blockLen)
		if end > off+uint32(len(data)) || len(c.queue) == queuePages && patience == 0 {
			return
		}
		w := write{key: k, buf: buffers.Get().(*[recordBytes]byte)}
		w.len = copy(w.buf[:], data[start-off:end-off])
		select {
		case c.queue <- w:
			continue
		default:
		}
		select {
		case c.queue <- w:
		case <-time.After(time.Until(deadline)):
			return
		}
	}
}

func (c *Cache) writeLoop() {
	defer close(c.done)
	check := time.NewTicker(checkEvery)
	defer check.Stop()
	var failedAt time.Time // zero while writes succeed
	for {
		var w write
		select {
		case w = <-c.queue:
		case <-check.C:
			c.checkFile()
			continue
		case <-c.stop:
			if len(c.queue) == 0 {
				return
			}
			continue
		}
		if c.file != nil && time.Since(failedAt) > retryAfter {
			err := c.file.put(w.key, w.buf[:w.len])
			if err != nil && failedAt.IsZero() {
				c.log.Warn("cannot write to the disk cache; reads use the chunk servers", "file", c.path, "err", err)
			}
			failedAt = (time.Time{})
			if err != nil {
				failedAt = time.Now()
				c.failures.Inc()
			}
		}
		buffers.Put(w.buf)
	}
}

// checkFile gives up an automatic file on a disk that is filling, and follows a replaced one.
func (c *Cache) checkFile() {
	if c.file != nil && c.file.inTheWay() {
		c.log.Warn("deleting the disk cache, because its disk is filling", "file", c.path)
		if err := c.file.remove(); err != nil {
			c.log.Warn("cannot delete the disk cache", "err", err)
		}
	}
	if c.file != nil && c.file.current() {
		return
	}
	_ = c.use(nil)                                      // nothing in it is needed
	f, _ := openFile(c.path, c.size, c.keepFree, false) // the next check tries again
	_ = c.use(f)
}
