package floor

import (
	"bufio"
	"io"
	"os"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

const (
	linksPerServer            = 4
	writeBuffers, readBuffers = 8, 64
	writeBufferSize           = block + 2*piece // a request of the kernel fits behind any run
)

// pool hands out the item that was used last, which the processor's cache may still hold.
type pool[T any] struct {
	taken chan struct{}
	mu    sync.Mutex
	items []T
}

func newPool[T any](items []T) *pool[T] {
	return &pool[T]{taken: make(chan struct{}, len(items)), items: items}
}

func (p *pool[T]) take() T {
	p.taken <- struct{}{}
	p.mu.Lock()
	defer p.mu.Unlock()
	item := p.items[len(p.items)-1]
	p.items = p.items[:len(p.items)-1]
	return item
}

func (p *pool[T]) give(item T) {
	p.mu.Lock()
	p.items = append(p.items, item)
	p.mu.Unlock()
	<-p.taken
}

// sharedBuffers are in shared memory, as a journal that outlives its daemon must be.
func sharedBuffers(count, size int) (*pool[[]byte], error) {
	memory, err := unix.Mmap(-1, 0, count*size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_ANON)
	return newPool(slices.Collect(slices.Chunk(memory, size))), os.NewSyscallError("mmap", err)
}

// peer has the connections to one server.
type peer struct {
	links *pool[*link]
	pages *link
	batch []byte // calls of getPage that have not been sent
}

func connect(address string) (*peer, error) {
	links := make([]*link, 1+linksPerServer)
	var dials errgroup.Group
	for i := range links {
		dials.Go(func() (err error) {
			links[i], err = dial(address)
			return err
		})
	}
	err := dials.Wait()
	return &peer{pages: links[0], links: newPool(links[1:])}, err
}

func (p *peer) put(offset int64, sums, data []byte) error {
	l := p.links.take()
	defer p.links.give(l)
	if err := l.send(call{kind: put, length: len(data), offset: offset}.appendTo(nil), sums, data); err != nil {
		return err
	}
	_, err := io.ReadFull(l, make([]byte, 1))
	return err
}

func (p *peer) get(offset int64, data []byte) error {
	l := p.links.take()
	defer p.links.give(l)
	if err := l.send(call{kind: get, length: len(data), offset: offset}.appendTo(nil)); err != nil {
		return err
	}
	return receive(l, make([]byte, len(data)/page*sumSize), data)
}

type span struct{ start, end int64 }

// client serves the kernel's reads, writes and fsyncs.
type client struct {
	device           int
	peers            []*peer
	writing, reading *pool[[]byte]
	puts             errgroup.Group
	ended            chan error // the first value ends the mount

	// These belong to the goroutine that reads the device.
	run      []byte // contiguous written data that has not been sent
	runStart int64
	sent     []span // since the last drain
}

func newClient(device int, addresses []string) (c *client, err error) {
	c = &client{device: device, ended: make(chan error)}
	if c.writing, err = sharedBuffers(writeBuffers, writeBufferSize); err != nil {
		return nil, err
	}
	if c.reading, err = sharedBuffers(readBuffers, piece); err != nil {
		return nil, err
	}
	c.run = c.writing.take()[:0]
	for _, address := range addresses {
		p, err := connect(address)
		if err != nil {
			return nil, err
		}
		c.peers = append(c.peers, p)
		go func() { c.ended <- c.receivePages(p.pages) }()
	}
	return c, nil
}

// behindRun returns the place where the kernel puts the data of the next write.
func (c *client) behindRun() []byte { return c.run[len(c.run):][:piece+page] }

// write accepts the first n bytes of behindRun. It copies them only if they start another run.
func (c *client) write(offset int64, n int) {
	if len(c.run) > 0 && (offset != c.runStart+int64(len(c.run)) || len(c.run)+n > block) {
		data := c.behindRun()[:n]
		c.sendRun()
		copy(c.behindRun(), data)
	}
	if len(c.run) == 0 {
		c.runStart = offset
	}
	if c.run = c.run[:len(c.run)+n]; len(c.run) == block {
		c.sendRun()
	}
}

func (c *client) sendRun() {
	data, place := c.run, span{c.runStart, c.runStart + int64(len(c.run))}
	if len(data) == 0 {
		return
	}
	if slices.ContainsFunc(c.sent, func(s span) bool { return s.start < place.end && place.start < s.end }) {
		_ = c.puts.Wait() // drain returns the error
	}
	c.sent = append(c.sent, place)
	c.puts.Go(func() error {
		defer c.writing.give(data)
		return c.putCopies(place.start, data)
	})
	c.run = c.writing.take()[:0]
}

func (c *client) putCopies(offset int64, data []byte) error {
	sums := make([]byte, 0, len(data)/page*sumSize)
	for p := range slices.Chunk(data, page) {
		sums = le.AppendUint32(sums, checksum(p))
	}
	var copies errgroup.Group
	for _, p := range c.peers {
		copies.Go(func() error { return p.put(offset, sums, data) })
	}
	return copies.Wait()
}

// drain waits until all written data is on every server's disk.
func (c *client) drain() error {
	c.sendRun()
	c.sent = nil
	return c.puts.Wait()
}

// read starts a read. A single page waits for sendBatches.
func (c *client) read(unique uint64, offset int64, n int) {
	p := c.peers[int(offset/block)%len(c.peers)]
	if n == page {
		p.batch = call{getPage, n, offset, unique}.appendTo(p.batch)
		return
	}
	go func() {
		buffer := c.reading.take()
		defer c.reading.give(buffer)
		if err := p.get(offset, buffer[:n]); err != nil {
			c.ended <- err
			return
		}
		c.reply(unique, buffer[:n])
	}()
}

func (c *client) sendBatches() error {
	for _, p := range c.peers {
		if len(p.batch) == 0 {
			continue
		}
		if err := p.pages.send(p.batch); err != nil {
			return err
		}
		p.batch = p.batch[:0]
	}
	return nil
}

func (c *client) receivePages(l *link) error {
	for in := bufio.NewReaderSize(l, 32*pageReplySize); ; {
		reply, err := in.Peek(pageReplySize)
		if err != nil {
			return err
		}
		tag, sum, data := le.Uint64(reply), reply[8:], reply[8+sumSize:]
		if err := verify(sum, data); err != nil {
			return err
		}
		c.reply(tag, data)
		_, _ = in.Discard(pageReplySize) // cannot fail after Peek
	}
}
