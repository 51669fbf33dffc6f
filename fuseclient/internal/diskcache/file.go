// Package diskcache keeps pages of immutable blocks in one file of fixed size, which
// any number of processes use at once.
//
// The file is a header with the write position, a hash index, and a ring of records
// in which the newest overwrites the oldest. Only the write position is locked, and nothing
// needs a sync. Instead records are encrypted and authenticated with AES-GCM, so whatever a
// crash, a race, a full disk or a bad sector leaves behind is a cache miss.
//
// The key of a record is derived from its cluster, drive and block id. Block ids are
// random, and a client learns them only from the extent maps of files that it may
// read. The file therefore gives a reader nothing that its token does not.
package diskcache

import (
	"errors"
	"math"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/disk"
	"agentdrive/internal/sys"
)

const (
	headerBytes = 4096 // begins with the write position
	automaticAt = 8    // a byte of the header: 1 if nobody has chosen the size
	slotBytes   = 16   // a tag and a position in the ring
	bucketBytes = 16 * slotBytes
	indexShare  = 1024 // the index takes this fraction of the file: a slot for each 16 KiB
)

// maxPinned bounds the memory that a cache locks, since its size may be terabytes.
const maxPinned = headerBytes + 256<<20

// layout is the geometry of a file of some size.
type layout struct {
	size     int64
	buckets  uint64
	ringAt   int64
	ringSize uint64
}

func layoutOf(size int64) layout {
	buckets := size / indexShare / bucketBytes
	ringAt := headerBytes + buckets*bucketBytes
	return layout{size: size, buckets: uint64(buckets), ringAt: ringAt, ringSize: uint64(size - ringAt)}
}

// file is the cache file. Positions in its ring count bytes and never wrap.
type file struct {
	*os.File
	layout
	keepFree int        // see spare
	pinned   []byte     // see pinIndex; may be nil
	mu       sync.Mutex // held with the file's lock, which does not exclude goroutines

	optional *disk.Optional // if set, reads fail instead of waiting for a disk that hangs
}

var errHung = errors.New("the disk does not complete reads")

// read fills p from off on.
func (f *file) read(p []byte, off int64) error {
	if f.optional == nil {
		_, err := f.ReadAt(p, off)
		return err
	}
	if f.optional.Hung() {
		return errHung
	}
	if n, _ := sys.ReadCached(int(f.Fd()), p, off); n == len(p) { // from the page cache
		return nil
	}
	var err error
	own := buffers.Get().(*[recordBytes]byte)
	n := len(p)
	if !f.optional.Do(func() { _, err = f.ReadAt(own[:n], off) }) {
		return errHung
	}
	copy(p, own[:])
	buffers.Put(own)
	return err
}

// pinIndex keeps the header and the index in the page cache, so that a miss reads no disk.
// The mapping is never accessed, so a damaged file cannot raise SIGBUS. A user who may not
// lock that much memory still has the pages until memory is short.
func (f *file) pinIndex() {
	if f.ringAt <= maxPinned {
		f.pinned, _ = unix.Mmap(int(f.Fd()), 0, int(f.ringAt), unix.PROT_READ, unix.MAP_SHARED|sys.MapPopulate)
		_ = unix.Mlock(f.pinned)
	}
	_ = sys.AdviseRandom(int(f.Fd())) // neighbors in the ring are unrelated
}

func (f *file) close() error {
	if f.pinned == nil {
		return f.Close()
	}
	return errors.Join(unix.Munmap(f.pinned), f.Close())
}

// locked runs fn under the file's lock. It does not wait long, because the holder may be stopped.
func (f *file) locked(fn func() error) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	for pause := 10 * time.Microsecond; ; pause *= 2 {
		err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if err == nil {
			return errors.Join(fn(), unix.Flock(int(f.Fd()), unix.LOCK_UN))
		}
		if err != unix.EWOULDBLOCK || pause > 2*time.Second {
			return &os.PathError{Op: "lock", Path: f.Name(), Err: err}
		}
		time.Sleep(pause)
	}
}

// head returns the write position.
func (f *file) head() (uint64, error) {
	var b [8]byte
	err := f.read(b[:], 0)
	return le.Uint64(b[:]), err
}

// slot is an entry of the index.
type slot struct {
	at       int64 // in the file
	tag, pos uint64
	age      uint64 // how far the write position is ahead of pos
}

// slotFor returns the slot with a tag, or else the oldest in its bucket.
func (f *file) slotFor(tag uint64) (oldest slot, err error) {
	var bucket [bucketBytes]byte
	at := headerBytes + int64(tag%f.buckets)*bucketBytes
	if err := f.read(bucket[:], at); err != nil {
		return slot{}, err
	}
	head, err := f.head()
	for i := 0; i < bucketBytes; i += slotBytes {
		s := slot{at: at + int64(i), tag: le.Uint64(bucket[i:]), pos: le.Uint64(bucket[i+8:])}
		s.age = head - s.pos
		if s.tag == 0 {
			s.age = math.MaxUint64
		}
		if s.tag == tag {
			return s, err
		}
		if i == 0 || s.age > oldest.age {
			oldest = s
		}
	}
	return oldest, err
}

// find returns the position of a page's record, unless the ring has overwritten it.
func (f *file) find(k Key) (pos uint64, found bool) {
	tag := k.tag()
	s, err := f.slotFor(tag)
	return s.pos, err == nil && s.tag == tag && s.age <= f.ringSize
}

// get fills dst from off on in a page of pageLen bytes, and reports whether it could.
// After a miss dst may hold anything.
func (f *file) get(k Key, pageLen, off int, dst []byte) bool {
	pos, found := f.find(k)
	if !found {
		return false
	}
	scratch := buffers.Get().(*[recordBytes]byte)
	defer buffers.Put(scratch)
	from := off / pieceBytes * sealedBytes
	to := min((off+len(dst)+pieceBytes-1)/pieceBytes*sealedBytes, sealedLen(pageLen))
	pieces := scratch[:to-from]
	err := f.read(pieces, f.ringAt+int64(pos%f.ringSize)+int64(from))
	return err == nil && k.unseal(dst, pieces, off)
}

// put appends a page to the ring.
func (f *file) put(k Key, page []byte) error {
	if err := f.checkSpace(); err != nil {
		return err
	}
	scratch := buffers.Get().(*[recordBytes]byte)
	defer buffers.Put(scratch)
	record, err := k.seal(scratch[:0], page)
	if err != nil {
		return err
	}
	pos, err := f.reserve(uint64(len(record)))
	if err != nil {
		return err
	}
	if _, err := f.WriteAt(record, f.ringAt+int64(pos%f.ringSize)); err != nil {
		return err
	}
	tag := k.tag()
	return f.locked(func() error {
		s, err := f.slotFor(tag)
		if err == nil {
			_, err = f.WriteAt(le.AppendUint64(le.AppendUint64(nil, tag), pos), s.at)
		}
		return err
	})
}

// reserve returns the position for a record of n bytes.
func (f *file) reserve(n uint64) (pos uint64, err error) {
	err = f.locked(func() (err error) {
		if pos, err = f.head(); err != nil {
			return err
		}
		if left := f.ringSize - pos%f.ringSize; left < n {
			pos = (pos + left) / f.ringSize * f.ringSize // records do not wrap
		}
		_, err = f.WriteAt(le.AppendUint64(nil, pos+n), 0)
		return err
	})
	return pos, err
}
