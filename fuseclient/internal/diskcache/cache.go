package diskcache

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/fuseclient/cache"
	"agentdrive/internal/obs"
)

const (
	recordBytes = cache.PageSize + overhead
	queuePages  = 128 // pages waiting to be written; more are dropped
	retryAfter  = 5 * time.Second
)

var buffers = sync.Pool{New: func() any { return new([recordBytes]byte) }}

// Cache is an open disk cache. Reads never wait for its writes. Safe for concurrent use.
type Cache struct {
	file  *file
	log   *slog.Logger
	queue chan write
	stop  chan struct{}
	done  chan struct{}

	hits, misses, failures *obs.Counter
}

// write is a page on its way to the file.
type write struct {
	key Key
	buf *[recordBytes]byte
	len int
}

// Open opens or creates the cache file at path, which never grows beyond size bytes.
func Open(path string, size int64, reg *obs.Registry, log *slog.Logger) (*Cache, error) {
	f, err := openFile(path, size)
	if err != nil {
		return nil, err
	}
	c := &Cache{
		file: f, log: log, queue: make(chan write, queuePages), stop: make(chan struct{}), done: make(chan struct{}),
		hits:     reg.Counter("agentdrive_client_disk_cache_hit_bytes_total", "Bytes read from the disk cache"),
		misses:   reg.Counter("agentdrive_client_disk_cache_miss_bytes_total", "Bytes fetched from chunk servers because the disk cache lacked them"),
		failures: reg.Counter("agentdrive_client_disk_cache_write_errors_total", "Failed writes to the disk cache"),
	}
	go c.writeLoop()
	return c, nil
}

// Close writes the queued pages and closes the file.
func (c *Cache) Close() error {
	close(c.stop)
	<-c.done
	return c.file.Close()
}

// Through returns a function that reads the block of k, which has blockLen bytes, from
// the cache. It fetches everything from the first missing page on, and stores the
// whole pages among that.
func (c *Cache) Through(k Key, blockLen uint32, fetch cache.Fetch) cache.Fetch {
	return func(ctx context.Context, id chunk.BlockID, off uint32, dst []byte) error {
		for len(dst) > 0 {
			n := c.read(k, blockLen, off, dst)
			if n == 0 {
				break
			}
			c.hits.Add(uint64(n))
			dst, off = dst[n:], off+uint32(n)
		}
		if len(dst) == 0 {
			return nil
		}
		if err := fetch(ctx, id, off, dst); err != nil {
			return err
		}
		c.misses.Add(uint64(len(dst)))
		c.store(k, blockLen, off, dst)
		return nil
	}
}

// read copies from the page that holds off. It returns 0 on a miss.
func (c *Cache) read(k Key, blockLen, off uint32, dst []byte) int {
	k.Page = off / cache.PageSize
	length, skip := int(min(cache.PageSize, blockLen-k.Page*cache.PageSize)), off%cache.PageSize
	scratch := buffers.Get().(*[recordBytes]byte)
	defer buffers.Put(scratch)
	if skip == 0 && len(dst) >= length {
		if !c.file.get(k, dst[:length], scratch[:]) {
			return 0
		}
		return length
	}
	page := buffers.Get().(*[recordBytes]byte)
	defer buffers.Put(page)
	if !c.file.get(k, page[:length], scratch[:]) {
		return 0
	}
	return copy(dst, page[skip:length])
}

// store queues copies of the whole pages in data, which lies at off.
func (c *Cache) store(k Key, blockLen, off uint32, data []byte) {
	for k.Page = (off + cache.PageSize - 1) / cache.PageSize; k.Page*cache.PageSize < blockLen; k.Page++ {
		start := k.Page * cache.PageSize
		end := min(start+cache.PageSize, blockLen)
		if end > off+uint32(len(data)) || len(c.queue) == queuePages {
			return
		}
		w := write{key: k, buf: buffers.Get().(*[recordBytes]byte)}
		w.len = copy(w.buf[:], data[start-off:end-off])
		select {
		case c.queue <- w:
		default:
		}
	}
}

func (c *Cache) writeLoop() {
	defer close(c.done)
	var failedAt time.Time // zero while writes succeed
	for {
		var w write
		select {
		case w = <-c.queue:
		case <-c.stop:
			if len(c.queue) == 0 {
				return
			}
			continue
		}
		if time.Since(failedAt) > retryAfter {
			err := c.put(w)
			if err != nil && failedAt.IsZero() {
				c.log.Warn("cannot write to the disk cache; reads use the chunk servers", "file", c.file.Name(), "err", err)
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

func (c *Cache) put(w write) error {
	if err := c.file.checkSpace(); err != nil {
		return err
	}
	scratch := buffers.Get().(*[recordBytes]byte)
	defer buffers.Put(scratch)
	return c.file.put(w.key, w.buf[:w.len], scratch[:])
}
