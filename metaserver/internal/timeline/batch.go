package timeline

import (
	"cmp"
	"slices"

	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
)

// maxBatchBytes closes a batch, which each entry that touches its directory must decode.
const maxBatchBytes = 16 << 10

// batch is the records under one key. Most have one record, which is in the index. But a directory's
// creation opens a batch for what its author does in it next. Those records are not in the index:
// one key there stands for all.
type batch struct {
	records []*record
	author  string // of a directory's batch
	open    bool   // no other batch of the interval has a record of the directory's entries

	key    []byte
	stored int  // bytes of the pair in the store
	size   int  // the same with the records that were added since, estimated
	dirty  bool // it is in Recorder.unsaved
}

// Wire codes the fields in order.
func (b *batch) Wire(c *wire.Coder) {
	wire.List(c, &b.records, func(c *wire.Coder, r **record) {
		if c.Decoding() {
			*r = &record{batch: b}
		}
		(*r).Wire(c)
	})
	c.String(&b.author)
	c.Bool(&b.open)
}

func (b *batch) add(r *record) {
	const fixedBytes = 32
	r.batch, b.records = b, append(b.records, r)
	b.size += fixedBytes + len(r.Author) + len(r.Via) + len(r.Path) + len(r.OldPath)
}

// last returns the last record of a path, or nil. b may be nil.
func (b *batch) last(path string) *record {
	if b != nil {
		for _, r := range slices.Backward(b.records) {
			if r.path() == path {
				return r
			}
		}
	}
	return nil
}

// contents stands for the entries of a directory in the keys of its batch. It is no path.
func contents(dir string) string { return dir + "/" }

func (t *Timeline) batchKey(interval uint64, dir string) []byte {
	return t.recordKey(interval, contents(dir), 0)
}

// directory returns the directory of a batch that is not indexed.
func (b *batch) directory() (dir string, ok bool) {
	dir = string(b.key[recordPathStart : len(b.key)-recordSuffix])
	if n := len(dir) - 1; n >= 0 && dir[n] == '/' {
		return dir[:n], true
	}
	return "", false
}

func decodeBatch(key, val []byte) (*batch, error) {
	b := &batch{key: slices.Clone(key), stored: len(key) + len(val), size: len(key) + len(val)}
	return b, wire.Unmarshal(val, recordVersion, b)
}

// loadBatch returns nil if there is none.
func loadBatch(v kv.View, key []byte) (*batch, error) {
	val, ok, err := v.Get(key)
	if !ok || err != nil {
		return nil, err
	}
	return decodeBatch(key, val)
}

// scanBatches calls fn for the batches in a range of keys.
func scanBatches(v kv.View, lo, hi []byte, fn func(*batch)) error {
	var failed error
	err := v.Scan(lo, hi, func(key, val []byte) bool {
		var b *batch
		if b, failed = decodeBatch(key, val); failed == nil {
			fn(b)
		}
		return failed == nil
	})
	return cmp.Or(err, failed)
}
