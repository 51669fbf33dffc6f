package s3gateway

import (
	"crypto/md5"
	"encoding/hex"
	"fmt"
	"hash"
	"sync"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// The MD5 of a file that a mount wrote is computed when a client first needs it, and kept in the
// gateway's memory. Storing it with the file would make a read change the drive: its ctimes, its
// change feed and the triggers on that, and its diffs.

const (
	// maxHashed is the size of the largest file that is read for its ETag.
	maxHashed = 64 << 20
	// These bound hashes, to about 100 MiB.
	maxSums, maxLengths, maxUnfinished = 1 << 20, 1 << 16, 1 << 12
)

type md5Sum = [md5.Size]byte

// hashes remembers what has been computed.
type hashes struct {
	sums       memo[md5Sum]     // by version
	lengths    memo[int64]      // of the content that a file had under an ETag
	unfinished memo[partialMD5] // by version
}

// partialMD5 has hashed the first bytes of a file.
type partialMD5 struct {
	state  hash.Cloner
	length int64
}

// memo is a map that forgets arbitrary entries when it is full. Unlike an LRU cache, it still
// helps with a repeated listing that does not fit.
type memo[V any] struct {
	limit int
	mu    sync.Mutex // guards m; leaf
	m     map[md5Sum]V
}

func (m *memo[V]) get(key md5Sum) (V, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	value, ok := m.m[key]
	return value, ok
}

func (m *memo[V]) put(key md5Sum, value V) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.m == nil {
		m.m = map[md5Sum]V{}
	}
	for old := range m.m {
		if len(m.m) < m.limit {
			break
		}
		delete(m.m, old)
	}
	m.m[key] = value
}

// memoKey identifies a version or an ETag of a file.
func (b *bucket) memoKey(ino meta.Ino, text string) md5Sum {
	return md5.Sum(fmt.Append(nil, uint64(b.claims.Drive), uint64(ino), " "+text))
}

// knownMD5 gives o its MD5 if that needs no read, and reports whether the ETag is final.
func (b *bucket) knownMD5(o *object) bool {
	if !o.opaque || o.Size > maxHashed {
		return true
	}
	sum, ok := b.g.hashes.sums.get(b.memoKey(o.Ino, pathfs.Version(o.Attr)))
	if ok {
		o.Digest.ETag, o.opaque = hex.EncodeToString(sum[:]), false
	}
	return ok
}

// withMD5 gives a file of up to maxHashed bytes its MD5, unless it has an ETag from S3. It leaves
// the opaque one if the file is being overwritten or is damaged, so that it can still be listed.
func (b *bucket) withMD5(o object) (object, error) {
	if !b.knownMD5(&o) {
		sum, err := b.md5Of(o, o.length())
		if errs.Is(err, errs.IO) || errs.Is(err, errs.Corrupt) {
			b.g.failures.Inc()
			b.g.cfg.Log.Warn("cannot read a file for its ETag", "bucket", b.name, "inode", uint64(o.Ino), "err", err)
			return o, nil
		} else if err == errChanged {
			return o, nil
		} else if err != nil {
			return o, err
		}
		o.Digest.ETag, o.opaque = hex.EncodeToString(sum[:]), false
	}
	if o.IsRegular() && o.hasMD5() && o.Size <= maxHashed {
		b.g.hashes.lengths.put(b.memoKey(o.Ino, o.Digest.ETag), o.length())
	}
	return o, nil
}

// md5Of hashes the first bytes of a file. It fails with errChanged if a mount overwrites them meanwhile.
// It continues where an earlier request ended, so the retries of a client that times out make progress.
func (b *bucket) md5Of(o object, length int64) (md5Sum, error) {
	start := o.Attr
	start.Size = uint64(length)
	key := b.memoKey(o.Ino, pathfs.Version(start))
	sum, ok := b.g.hashes.sums.get(key)
	if ok {
		return sum, nil
	}
	done, ok := b.g.hashes.unfinished.get(key)
	if !ok {
		done.state = md5.New().(hash.Cloner)
	}
	for done.length < length {
		state, err := done.state.Clone() // other requests may have the same one
		if err != nil {
			return sum, err
		}
		s := source{object: o, bucket: b, off: done.length, size: min(maxHashed, length-done.length)}
		if err := s.send(state); err != nil {
			return sum, err
		}
		if done = (partialMD5{state, s.off + s.size}); done.length < length {
			b.g.hashes.unfinished.put(key, done)
		}
	}
	sum = md5Sum(done.state.Sum(nil))
	b.g.hashes.sums.put(key, sum)
	return sum, nil
}

// beforeAppends returns o as it was under an earlier ETag, if it has only grown since.
func (b *bucket) beforeAppends(o object, etag string) (_ object, ok bool, _ error) {
	length, ok := b.g.hashes.lengths.get(b.memoKey(o.Ino, etag))
	if !ok || length >= o.length() {
		return o, false, nil
	}
	sum, err := b.md5Of(o, length)
	o.Size, o.Digest, o.opaque = uint64(length), digest{ETag: etag}, false
	return o, err == nil && hex.EncodeToString(sum[:]) == etag, err
}
