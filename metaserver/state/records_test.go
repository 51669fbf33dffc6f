package state

import (
	"fmt"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
)

// Put and remove are tested by the conformance suite of kernel.Records, through
// a server. Here is what it cannot reach.

func TestPutRecordTwice(t *testing.T) {
	w := newWorld(t, 0)
	put := func(op *PutRecord) (uint64, error) {
		o := w.internal(op)
		res, err := o.Unpack()
		if err != nil {
			return 0, err
		}
		return RecordRevision(res)
	}
	op := &PutRecord{Key: "a", Value: []byte("x"), Nonce: 7}
	first, err := put(op)
	if err != nil {
		t.Fatal(err)
	}
	if again, err := put(op); err != nil || again != first {
		t.Errorf("sent again: %d, %v; want %d", again, err, first)
	}
	if _, err := put(&PutRecord{Key: "a", Value: []byte("x"), Nonce: 8}); !errs.Is(err, errs.Exist) {
		t.Errorf("by somebody else: %v", err)
	}
}

func TestRecordChangesAreBounded(t *testing.T) {
	w := newWorld(t, 0)
	must := func(op Internal) {
		t.Helper()
		if o := w.internal(op); o.Err != nil {
			t.Fatal(o.Err)
		}
	}
	must(&PutRecord{Key: "kept", Value: []byte("x")})
	must(&PutRecord{Key: "gone", Value: []byte("x")})
	must(&RemoveRecord{Key: "gone", Expect: 2})
	items, last := make([]Item, 0, 100), map[string]uint64{}
	for i := range rememberedRemovals {
		key := fmt.Sprint("k", i%7)
		items = append(items, Item{Internal: &PutRecord{Key: key, Value: []byte("x"), Expect: last[key]}})
		last[key] = uint64(4 + i)
		if len(items) == cap(items) {
			w.apply(items...)
			items = items[:0]
		}
	}
	v := w.view()
	defer v.Release()
	now, err := LastRecordRevision(v)
	if err != nil || now != 3+rememberedRemovals {
		t.Fatalf("%d changes, %v", now, err)
	}
	if _, _, err := RecordChanges(v, "", 2); !errs.Is(err, errs.Range) {
		t.Errorf("a removal was forgotten without a word: %v", err)
	}
	if list, _, err := RecordChanges(v, "", 3); err != nil || len(list) != 7 {
		t.Errorf("%d changes, %v", len(list), err)
	}
	keys := 0
	if err := v.Scan(prefix(spaceRecordChange), kv.PrefixEnd(prefix(spaceRecordChange)), func(_, _ []byte) bool { keys++; return true }); err != nil || keys != 8 {
		t.Errorf("the index has %d keys for 8 records, %v", keys, err)
	}
}
