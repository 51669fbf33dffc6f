package state

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// Records are values under keys for the control plane; group 0. Each change of
// any of them has the next revision. An index by revision tells what changed
// since: of a record that exists always, of one that was removed for the next
// rememberedRemovals changes.

// rememberedRemovals belongs to the state machine: with another number a replica
// would have another state.
const rememberedRemovals = 10_000

// PutRecord writes a record whose revision is Expect, 0 for one that does not
// exist. errs.Exist, errs.NotExist, errs.Again as kernel.Records has them. Sent
// again with the same Nonce it returns the revision of the first time, unless
// somebody has changed the record since. Result: *meta.BytesResult, read by
// RecordRevision.
type PutRecord struct {
	Key    string
	Value  []byte
	Expect uint64
	Nonce  uint64 // random
}

// Wire codes the fields in order.
func (x *PutRecord) Wire(c *wire.Coder) {
	c.String(&x.Key)
	c.Bytes(&x.Value)
	c.U64(&x.Expect)
	c.U64(&x.Nonce)
}

// RemoveRecord removes a record whose revision is Expect, under the same conditions.
type RemoveRecord struct {
	Key    string
	Expect uint64
}

// Wire codes the fields in order.
func (x *RemoveRecord) Wire(c *wire.Coder) {
	c.String(&x.Key)
	c.U64(&x.Expect)
}

// record is a record as it is stored, under its key.
type record struct {
	Revision uint64
	Nonce    uint64
	Value    []byte
}

// Wire codes the fields in order.
func (x *record) Wire(c *wire.Coder) {
	c.U64(&x.Revision)
	c.U64(&x.Nonce)
	c.Bytes(&x.Value)
}

func keyRecord(key string) []byte            { return append(prefix(spaceRecord), key...) }
func keyRecordChange(revision uint64) []byte { return key64(spaceRecordChange, revision) }
func keyRecordRevision() []byte              { return append(prefix(spaceCounter), "record-revision"...) }
func keyRecordForgot() []byte                { return append(prefix(spaceCounter), "record-forgot"...) }

// RecordRevision reads the result of PutRecord.
func RecordRevision(res meta.Result) (uint64, error) {
	var n counter
	b, ok := res.(*meta.BytesResult)
	if !ok {
		return 0, errs.E("records.put", errs.Corrupt, fmt.Sprintf("no revision: %T", res), nil)
	}
	err := decode(b.Data, &n)
	return n.n, err
}

func revisionResult(n uint64) meta.Result {
	return &meta.BytesResult{Data: wire.Marshal(nil, recordVersion, &counter{n})}
}

func (x *PutRecord) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	if err := meta.CheckRecord(x.Key, x.Value); err != nil {
		return nil, err
	}
	var old record
	exists, err := load(tx, keyRecord(x.Key), &old)
	if err != nil {
		return nil, err
	}
	if exists && x.Nonce != 0 && old.Nonce == x.Nonce {
		return revisionResult(old.Revision), nil
	}
	if err := expectRecord("records.put", x.Key, exists, old.Revision, x.Expect); err != nil {
		return nil, err
	}
	revision, err := changeRecord(tx, x.Key, old.Revision)
	if err != nil {
		return nil, err
	}
	store(tx, keyRecord(x.Key), &record{Revision: revision, Nonce: x.Nonce, Value: x.Value})
	return revisionResult(revision), nil
}

func (x *RemoveRecord) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	var old record
	exists, err := load(tx, keyRecord(x.Key), &old)
	if err != nil {
		return nil, err
	}
	if x.Expect == 0 {
		return nil, errs.E("records.delete", errs.Invalid, "the revision to remove is missing", nil)
	}
	if err := expectRecord("records.delete", x.Key, exists, old.Revision, x.Expect); err != nil {
		return nil, err
	}
	if _, err := changeRecord(tx, x.Key, old.Revision); err != nil {
		return nil, err
	}
	tx.Delete(keyRecord(x.Key))
	return nil, nil
}

func expectRecord(op, key string, exists bool, revision, expect uint64) error {
	switch {
	case exists && expect == 0:
		return errs.E(op, errs.Exist, key, nil)
	case !exists && expect != 0:
		return errs.E(op, errs.NotExist, key, nil)
	case exists && revision != expect:
		return errs.E(op, errs.Again, "somebody changed "+key, nil)
	}
	return nil
}

// changeRecord takes the next revision for key, whose last one was old, and
// forgets one removal if it is old enough.
func changeRecord(tx kv.Tx, key string, old uint64) (uint64, error) {
	last, err := loadCounter(tx, keyRecordRevision())
	if err != nil {
		return 0, err
	}
	now := last + 1
	storeCounter(tx, keyRecordRevision(), now)
	if old != 0 {
		tx.Delete(keyRecordChange(old))
	}
	tx.Set(keyRecordChange(now), []byte(key))
	if now <= rememberedRemovals {
		return now, nil
	}
	outdated := now - rememberedRemovals
	changed, ok, err := tx.Get(keyRecordChange(outdated))
	if err != nil || !ok {
		return now, err
	}
	r, err := recordAt(tx, string(changed), outdated)
	if err != nil || r != nil {
		return now, err // it exists
	}
	tx.Delete(keyRecordChange(outdated))
	storeCounter(tx, keyRecordForgot(), outdated)
	return now, nil
}

// recordAt returns the record that key has had since revision; nil if it was
// removed then.
func recordAt(v kv.View, key string, revision uint64) (*record, error) {
	r := new(record)
	ok, err := load(v, keyRecord(key), r)
	if err != nil || !ok || r.Revision != revision {
		return nil, err
	}
	return r, nil
}

// recordsSize bounds the bytes of values in one answer; the record that exceeds
// it is the last.
const recordsSize = 1 << 20

// gather collects records until an answer is full.
type gather struct {
	list  []meta.Record
	limit int
	size  int
}

func newGather(limit int) *gather {
	if limit <= 0 || limit > meta.MaxRecords {
		limit = meta.MaxRecords
	}
	return &gather{limit: limit}
}

// add tells whether more fit.
func (g *gather) add(r meta.Record) bool {
	g.list = append(g.list, r)
	g.size += len(r.Key) + len(r.Value)
	return len(g.list) < g.limit && g.size < recordsSize
}

// ListRecords returns records whose keys begin with pre, behind the key after,
// by key: up to limit, or fewer large ones.
func ListRecords(v kv.View, pre, after string, limit int) ([]meta.Record, error) {
	lo, hi, g := keyRecord(max(pre, after)), kv.PrefixEnd(keyRecord(pre)), newGather(limit)
	var bad error
	err := v.Scan(lo, hi, func(k, b []byte) bool {
		key := string(k[len(prefix(spaceRecord)):])
		if key <= after && after != "" {
			return true
		}
		var r record
		if bad = decode(bytes.Clone(b), &r); bad != nil {
			return false
		}
		return g.add(meta.Record{Key: key, Value: r.Value, Revision: r.Revision})
	})
	return g.list, cmp.Or(err, bad)
}

// LastRecordRevision returns the revision of the last change of all records.
func LastRecordRevision(v kv.View) (uint64, error) { return loadCounter(v, keyRecordRevision()) }

// RecordChanges returns the records under pre that have changed after revision
// since, in order of revision, and the revision up to which that is complete.
// errs.Range: removals after since are forgotten.
func RecordChanges(v kv.View, pre string, since uint64) ([]meta.Record, uint64, error) {
	now, err := LastRecordRevision(v)
	if err != nil {
		return nil, 0, err
	}
	forgot, err := loadCounter(v, keyRecordForgot())
	if err != nil {
		return nil, 0, err
	}
	if since < forgot {
		return nil, 0, errs.E("records.watch", errs.Range, "changes that old are forgotten", nil)
	}
	g := newGather(0)
	var bad error
	err = v.Scan(keyRecordChange(since+1), kv.PrefixEnd(prefix(spaceRecordChange)), func(k, b []byte) bool {
		if !bytes.HasPrefix(b, []byte(pre)) {
			return true
		}
		revision, key := binary.BigEndian.Uint64(k[len(prefix(spaceRecordChange)):]), string(b)
		var r *record
		if r, bad = recordAt(v, key, revision); bad != nil {
			return false
		}
		change := meta.Record{Key: key, Revision: revision}
		if r != nil {
			change.Value = r.Value
		}
		if !g.add(change) {
			now = revision
			return false
		}
		return true
	})
	return g.list, now, cmp.Or(err, bad)
}
