package maintenance

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunk/memstore"
	"agentdrive/internal/errs"
)

// faults fails the calls of a store, by the names of its methods.
type faults struct {
	mu     sync.Mutex
	err    error
	failed []string
}

// fail makes the named methods fail, or all if none is named. A nil error ends that.
func (f *faults) fail(err error, methods ...string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.err, f.failed = err, methods
}

func (f *faults) check(method string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.failed) == 0 || slices.Contains(f.failed, method) {
		return f.err
	}
	return nil
}

// faultyStore is a chunk server's disk. Tests reach the blocks through Store, without the faults.
type faultyStore struct {
	*memstore.Store
	faults
}

func newFaultyStore() *faultyStore { return &faultyStore{Store: memstore.New(testCluster)} }

func (s *faultyStore) Put(ctx context.Context, g chunk.Grant, b chunk.Block) error {
	if err := s.check("Put"); err != nil {
		return err
	}
	return s.Store.Put(ctx, g, b)
}

func (s *faultyStore) Read(ctx context.Context, g chunk.Grant, id chunk.BlockID, off uint32, dst []byte) error {
	if err := s.check("Read"); err != nil {
		return err
	}
	return s.Store.Read(ctx, g, id, off, dst)
}

func (s *faultyStore) Has(ctx context.Context, g chunk.Grant, ids []chunk.BlockID) ([]bool, error) {
	if err := s.check("Has"); err != nil {
		return nil, err
	}
	return s.Store.Has(ctx, g, ids)
}

func (s *faultyStore) Delete(ctx context.Context, g chunk.Grant, ids []chunk.BlockID) error {
	if err := s.check("Delete"); err != nil {
		return err
	}
	return s.Store.Delete(ctx, g, ids)
}

func (s *faultyStore) List(ctx context.Context, g chunk.Grant, owner *chunk.Owner, after chunk.BlockID, limit int) ([]chunk.Info, error) {
	if err := s.check("List"); err != nil {
		return nil, err
	}
	return s.Store.List(ctx, g, owner, after, limit)
}

func (s *faultyStore) Status(ctx context.Context) (chunk.Status, error) {
	if err := s.check("Status"); err != nil {
		return chunk.Status{}, err
	}
	return s.Store.Status(ctx)
}

// memObjects is an S3 service in memory.
type memObjects struct {
	faults
	namesMu sync.Mutex
	byName  map[string][]byte
}

func (o *memObjects) do(method string, fn func() error) error {
	if err := o.check(method); err != nil {
		return err
	}
	o.namesMu.Lock()
	defer o.namesMu.Unlock()
	return fn()
}

func (o *memObjects) Put(_ context.Context, name string, data []byte) error {
	return o.do("Put", func() error {
		o.byName[name] = bytes.Clone(data)
		return nil
	})
}

func (o *memObjects) Read(_ context.Context, name string, off int, dst []byte) error {
	return o.do("Read", func() error {
		if o.byName[name] == nil {
			return errs.E("", errs.NotExist, name, nil)
		}
		copy(dst, o.byName[name][off:])
		return nil
	})
}

func (o *memObjects) Delete(_ context.Context, dir string, names []string) error {
	return o.do("Delete", func() error {
		for _, name := range names {
			delete(o.byName, dir+name)
		}
		return nil
	})
}

func (o *memObjects) List(_ context.Context, dir, after string, limit int) (names []string, err error) {
	err = o.do("List", func() error {
		for _, name := range slices.Sorted(maps.Keys(o.byName)) {
			if rest, ok := strings.CutPrefix(name, dir); ok && rest > after && len(names) < limit {
				names = append(names, rest)
			}
		}
		return nil
	})
	return names, err
}
