package kernel

import (
	"bytes"
	"context"
	"strings"
	"sync"

	"github.com/tidwall/btree"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// rememberedRemovals is for how many changes a Memory remembers that a record
// was removed.
const rememberedRemovals = 10_000

// Memory keeps records in the memory of this process, for tests and tools.
type Memory struct {
	mu     sync.Mutex // guards everything below
	keys   btree.Map[string, Record]
	last   btree.Map[uint64, string] // revision of the last change of each key, removed ones too
	now    uint64
	forgot uint64        // revision of the newest removal that is no longer in last
	moved  chan struct{} // closed at the next change
}

var _ Records = (*Memory)(nil)

// NewMemory returns an empty Memory.
func NewMemory() *Memory { return &Memory{moved: make(chan struct{})} }

// Get implements Records.
func (m *Memory) Get(_ context.Context, key string) (Record, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	r, ok := m.keys.Get(key)
	if !ok {
		return Record{}, errs.E("records.get", errs.NotExist, key, nil)
	}
	return r, nil
}

// List implements Records.
func (m *Memory) List(_ context.Context, prefix, after string, limit int) ([]Record, error) {
	if limit <= 0 || limit > MaxAnswer {
		limit = MaxAnswer
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	var out []Record
	m.keys.Ascend(max(prefix, after), func(key string, r Record) bool {
		if !strings.HasPrefix(key, prefix) {
			return false
		}
		if key > after {
			out = append(out, r)
		}
		return len(out) < limit
	})
	return out, nil
}

// Put implements Records.
func (m *Memory) Put(_ context.Context, key string, value []byte, expect uint64) (uint64, error) {
	if err := meta.CheckRecord(key, value); err != nil {
		return 0, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.expect("records.put", key, expect); err != nil {
		return 0, err
	}
	m.change(key)
	m.keys.Set(key, Record{Key: key, Value: bytes.Clone(value), Revision: m.now})
	return m.now, nil
}

// Delete implements Records.
func (m *Memory) Delete(_ context.Context, key string, expect uint64) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if expect == 0 {
		return errs.E("records.delete", errs.Invalid, "the revision to remove is missing", nil)
	}
	if err := m.expect("records.delete", key, expect); err != nil {
		return err
	}
	m.change(key)
	m.keys.Delete(key)
	return nil
}

// expect checks the condition of a change. m.mu is held.
func (m *Memory) expect(op, key string, expect uint64) error {
	r, ok := m.keys.Get(key)
	switch {
	case ok && expect == 0:
		return errs.E(op, errs.Exist, key, nil)
	case !ok && expect != 0:
		return errs.E(op, errs.NotExist, key, nil)
	case ok && r.Revision != expect:
		return errs.E(op, errs.Again, "somebody changed "+key, nil)
	}
	return nil
}

// change takes the next revision for key and wakes those who watch. m.mu is
// held.
func (m *Memory) change(key string) {
	if r, ok := m.keys.Get(key); ok {
		m.last.Delete(r.Revision)
	}
	m.now++
	m.last.Set(m.now, key)
	if m.now > rememberedRemovals {
		old := m.now - rememberedRemovals
		if key, ok := m.last.Get(old); ok && !m.holds(key, old) {
			m.last.Delete(old)
			m.forgot = old
		}
	}
	close(m.moved)
	m.moved = make(chan struct{})
}

// holds tells whether key exists since revision. m.mu is held.
func (m *Memory) holds(key string, revision uint64) bool {
	r, ok := m.keys.Get(key)
	return ok && r.Revision == revision
}

// Watch implements Records.
func (m *Memory) Watch(ctx context.Context, prefix string, since uint64) ([]Record, uint64, error) {
	for {
		out, now, moved, err := m.changes(prefix, since)
		if err != nil || len(out) > 0 {
			return out, now, err
		}
		since = now
		select {
		case <-moved:
		case <-ctx.Done():
			return nil, 0, errs.E("records.watch", errs.Canceled, "", ctx.Err())
		}
	}
}

// changes returns what changed after since, the revision up to which that is
// complete, and what closes at the next change.
func (m *Memory) changes(prefix string, since uint64) ([]Record, uint64, chan struct{}, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if since < m.forgot {
		return nil, 0, nil, errs.E("records.watch", errs.Range, "the requested revision has been compacted", nil)
	}
	var out []Record
	m.last.Ascend(since+1, func(revision uint64, key string) bool {
		if !strings.HasPrefix(key, prefix) {
			return true
		}
		r := Record{Key: key, Revision: revision}
		if m.holds(key, revision) {
			r, _ = m.keys.Get(key)
		}
		out = append(out, r)
		return len(out) < MaxAnswer
	})
	if len(out) == MaxAnswer {
		return out, out[len(out)-1].Revision, m.moved, nil
	}
	return out, m.now, m.moved, nil
}

// Now implements Records.
func (m *Memory) Now(context.Context) (uint64, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.now, nil
}
