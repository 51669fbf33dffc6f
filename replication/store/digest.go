package store

import (
	"fmt"
	"slices"

	"github.com/cespare/xxhash/v2"

	"agentdrive/internal/errs"
	"agentdrive/internal/wire"
)

const (
	digestVersion = 1
	keptDigests   = 256
	throttledKeys = 1024 // that a scrub reads between two rests
)

// digestKey sorts before appliedKey: a compaction that drops the rest of a
// damaged table cannot drop the digest and keep the applied record.
var digestKey = reservedKey("#digest")

// Digest summarizes the users' pairs after the commit at Index. Sum adds up the
// hashes of the pairs, so it does not depend on how entries were batched.
type Digest struct{ Index, Sum uint64 }

// Wire implements wire.Message.
func (d *Digest) Wire(c *wire.Coder) {
	c.U64(&d.Index)
	c.U64(&d.Sum)
}

func pairHash(key, val []byte) uint64 {
	var h xxhash.Digest
	h.ResetWithSeed(xxhash.Sum64(key))
	_, _ = h.Write(val) // never fails
	return h.Sum64()
}

// Digests returns the digests of the latest commits, oldest first.
func (s *Store) Digests() []Digest {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.digests)
}

// loadSum reads the digest of the commit at. It is computed if a version of
// this program without digests made that commit.
func (g *generation) loadSum(at Applied) (uint64, error) {
	v := &View{g: g, txn: g.db.NewTransactionAt(at.Index, false), buffer: newBuffer(at.Index, 0)}
	defer v.txn.Discard()
	raw, ok, err := v.get(digestKey)
	if err != nil {
		return 0, err
	}
	if ok {
		var d Digest
		if err := wire.Unmarshal(raw, digestVersion, &d); err != nil {
			return 0, errs.E(opOpen, errs.Other, g.dir+": digest record", err)
		}
		if d.Index == at.Index {
			return d.Sum, nil
		}
	}
	return v.computeSum(unthrottled)
}

// computeSum reads all pairs.
func (v *View) computeSum(throttle func() error) (sum uint64, err error) {
	var stopped error
	n := 0
	unchecked := func(_, _ []byte, fn func(key, val []byte) bool) error {
		return v.walk([]byte{prefixUser}, []byte{prefixUser + 1}, func(key, val []byte, deleted bool) bool {
			if n++; n%throttledKeys == 0 { // deleted keys count, because a removed tree leaves long runs of them
				stopped = throttle()
			}
			return stopped == nil && (deleted || fn(key[1:], val))
		})
	}
	err = v.buffer.scan(unchecked, v.at.Index, nil, nil, func(key, val []byte) bool {
		sum += pairHash(key, val)
		return stopped == nil
	})
	if err != nil {
		return 0, err
	}
	return sum, stopped
}

// checkSum compares the sum of the pairs that were read with the view's digest.
func (v *View) checkSum(read uint64) error {
	if read == v.sum {
		return nil
	}
	return damaged(fmt.Sprintf("%s: the state at entry %d has digest %016x, but %016x was written", v.g.dir, v.at.Index, read, v.sum), nil)
}
