// Package diskcache keeps pages of immutable blocks in one file of fixed size, which
// any number of processes use at once.
//
// The file is a header with the write position, a hash index, and a ring of records
// in which the newest overwrites the oldest. Nothing is locked or synced. Instead
// each record is encrypted and authenticated with AES-GCM, so whatever a crash, a
// race, a full disk or a bad sector leaves behind is a cache miss.
//
// The key of a record is derived from its cluster, drive and block id. Block ids are
// random, and a client learns them only from the extent maps of files that it may
// read. The file therefore gives a reader nothing that its token does not.
package diskcache

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
)

// MinSize is the size of the smallest cache in bytes.
const MinSize = 1 << 20

const (
	headerBytes = 4096
	slotBytes   = 16 // a tag and a position in the ring
	bucketBytes = 8 * slotBytes
	indexShare  = 256     // the index takes this fraction of the file: a slot for each 4 KiB
	overhead    = 12 + 16 // nonce and authentication tag of a record
)

var le = binary.LittleEndian

// Key names a page of a block.
type Key struct {
	Cluster [16]byte
	Group   uint32
	Drive   uint64 // that wrote the block
	Block   chunk.BlockID
	Page    uint32
}

// derive returns independent values for each purpose.
func (k Key) derive(purpose string) [sha256.Size]byte {
	b := append([]byte("agentdrive disk cache 1 "+purpose), k.Cluster[:]...)
	b = le.AppendUint64(le.AppendUint32(b, k.Group), k.Drive)
	return sha256.Sum256(le.AppendUint32(append(b, k.Block[:]...), k.Page))
}

// tag identifies the page in the index. It is never 0, which marks a free slot.
func (k Key) tag() uint64 {
	sum := k.derive("index")
	return max(le.Uint64(sum[:]), 1)
}

func (k Key) cipher() (cipher.AEAD, error) {
	secret := k.derive("record")
	block, err := aes.NewCipher(secret[:16])
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// file is the cache file. Positions in its ring count bytes and never wrap.
type file struct {
	*os.File
	buckets  uint64
	ringAt   int64
	ringSize uint64
}

// openFile opens or creates a cache of size bytes. One of another size is replaced;
// processes that have it open keep using it until they exit.
func openFile(path string, size int64) (*file, error) {
	const op = "diskcache.open"
	if size < MinSize {
		return nil, errs.E(op, errs.Usage, fmt.Sprintf("a disk cache of %d bytes is too small", size), nil).
			WithHint("use at least 1M, or 0 for no cache")
	}
	f, err := openSized(path, size)
	if err != nil {
		return nil, errs.E(op, errs.IO, path, err)
	}
	buckets := size / indexShare / bucketBytes
	ringAt := headerBytes + buckets*bucketBytes
	return &file{File: f, buckets: uint64(buckets), ringAt: ringAt, ringSize: uint64(size - ringAt)}, nil
}

func openSized(path string, size int64) (*os.File, error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return nil, err
	}
	for {
		f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
		if err != nil {
			return nil, err
		}
		info, err := f.Stat()
		if err == nil && info.Size() == 0 {
			err = f.Truncate(size) // sparse: space is taken as the ring fills
		}
		if err != nil {
			return nil, errors.Join(err, f.Close())
		}
		if info.Size() == 0 || info.Size() == size {
			return f, nil
		}
		if err := errors.Join(f.Close(), os.Remove(path)); err != nil && !errors.Is(err, os.ErrNotExist) {
			return nil, err
		}
	}
}

func (f *file) bucketAt(tag uint64) int64 { return headerBytes + int64(tag%f.buckets)*bucketBytes }

// find returns the offset and position of the slot with a tag, or else of the
// oldest slot in its bucket.
func (f *file) find(tag uint64) (slotAt int64, pos uint64, found bool, err error) {
	var bucket [bucketBytes]byte
	at := f.bucketAt(tag)
	if _, err := f.ReadAt(bucket[:], at); err != nil {
		return 0, 0, false, err
	}
	for i := 0; i < bucketBytes; i += slotBytes {
		slotTag, slotPos := le.Uint64(bucket[i:]), le.Uint64(bucket[i+8:])
		if slotTag == tag || slotTag == 0 {
			return at + int64(i), slotPos, slotTag == tag, nil
		}
		if i == 0 || slotPos < pos {
			slotAt, pos = at+int64(i), slotPos
		}
	}
	return slotAt, pos, false, nil
}

// get fills page, which has the length that was stored, and reports whether it could.
// scratch has room for the record. After a miss page may hold anything.
func (f *file) get(k Key, page, scratch []byte) bool {
	_, pos, found, err := f.find(k.tag())
	if err != nil || !found {
		return false
	}
	record := scratch[:len(page)+overhead]
	if _, err := f.ReadAt(record, f.ringAt+int64(pos%f.ringSize)); err != nil {
		return false
	}
	aead, err := k.cipher()
	if err == nil {
		_, err = aead.Open(page[:0], nil, record, nil)
	}
	return err == nil
}

// put appends a page to the ring. Two processes that append at the same instant may
// take the same position, and lose one or both pages.
func (f *file) put(k Key, page, scratch []byte) error {
	aead, err := k.cipher()
	if err != nil {
		return err
	}
	record := aead.Seal(scratch[:0], nil, page, nil)
	var head [8]byte
	if _, err := f.ReadAt(head[:], 0); err != nil {
		return err
	}
	pos, n := le.Uint64(head[:]), uint64(len(record))
	if left := f.ringSize - pos%f.ringSize; left < n {
		pos = (pos + left) / f.ringSize * f.ringSize // records do not wrap
	}
	if _, err := f.WriteAt(le.AppendUint64(head[:0], pos+n), 0); err != nil {
		return err
	}
	if _, err := f.WriteAt(record, f.ringAt+int64(pos%f.ringSize)); err != nil {
		return err
	}
	tag := k.tag()
	slotAt, _, _, err := f.find(tag)
	if err == nil {
		_, err = f.WriteAt(le.AppendUint64(le.AppendUint64(nil, tag), pos), slotAt)
	}
	return err
}

// checkSpace fails when the cache is still growing and its disk has less than a
// twentieth, or 1 GiB if that is less, available.
func (f *file) checkSpace() error {
	var disk unix.Statfs_t
	var stat unix.Stat_t
	if err := errors.Join(unix.Fstatfs(int(f.Fd()), &disk), unix.Fstat(int(f.Fd()), &stat)); err != nil {
		return err
	}
	grown := stat.Blocks*512 >= stat.Size-stat.Size/indexShare-2*recordBytes
	if !grown && disk.Bavail < min(disk.Blocks/20, 1<<30/uint64(disk.Bsize)) {
		return errors.New("the disk is almost full")
	}
	return nil
}
