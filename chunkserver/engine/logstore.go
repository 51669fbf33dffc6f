package engine

import (
	"bytes"
	"cmp"
	"context"
	"path"
	"slices"
	"sync"
	"sync/atomic"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/internal/ranges"
	"agentdrive/internal/errs"
)

const (
	logsDir    = "write-logs"
	logSegment = 16 << 20
	// logRotation is how many segments a busy log fills until its first records are deleted.
	logRotation = 4
)

// WithLogs adds a second store, for the records of write logs, and presents both as one.
// Records are deleted within seconds. Apart from other blocks, they leave empty segments that
// are reused without copying or zeroing, and their syncs do not queue behind large blocks.
type WithLogs struct {
	*Store
	opening sync.Mutex
	logs    atomic.Pointer[Store] // nil until the server gets its first log
}

// OpenLogs opens the log store in the directory of blocks, if there is one.
func OpenLogs(blocks *Store) (*WithLogs, error) {
	s := &WithLogs{Store: blocks}
	_, err := blocks.cfg.FS.Stat(path.Join(blocks.cfg.Dir, logsDir, identityName))
	if errs.Is(err, errs.NotExist) {
		return s, nil
	}
	if err == nil {
		_, err = s.Logs()
	}
	return s, err
}

// Logs returns the store for records, and creates it if needed.
func (s *WithLogs) Logs() (chunk.Store, error) {
	s.opening.Lock()
	defer s.opening.Unlock()
	if s.logs.Load() == nil {
		cfg := s.cfg
		cfg.Dir, cfg.SegmentBytes, cfg.shortLived = path.Join(cfg.Dir, logsDir), min(cfg.SegmentBytes, logSegment), true
		logs, err := Open(cfg)
		if err != nil {
			return nil, err
		}
		s.logs.Store(logs)
	}
	return s.logs.Load(), nil
}

// CloseLogs closes the store for records.
func (s *WithLogs) CloseLogs() error {
	if logs := s.logs.Load(); logs != nil {
		return logs.Close()
	}
	return nil
}

func (s *WithLogs) isRecord(id chunk.BlockID) (found bool) {
	if logs := s.logs.Load(); logs != nil {
		_, found = logs.find(id)
	}
	return found
}

// Read implements chunk.Store.
func (s *WithLogs) Read(ctx context.Context, g chunk.Grant, id chunk.BlockID, off uint32, dst []byte) error {
	if s.isRecord(id) {
		return s.logs.Load().Read(ctx, g, id, off, dst)
	}
	err := s.Store.Read(ctx, g, id, off, dst)
	if logs := s.logs.Load(); logs != nil && errs.Is(err, errs.NotExist) {
		return cmp.Or(logs.confirmAbsent(id), err)
	}
	return err
}

// Has implements chunk.Store.
func (s *WithLogs) Has(ctx context.Context, g chunk.Grant, ids []chunk.BlockID) ([]bool, error) {
	has, err := s.Store.Has(ctx, g, ids)
	for i := range has {
		has[i] = has[i] || s.isRecord(ids[i])
	}
	return has, err
}

// Delete implements chunk.Store.
func (s *WithLogs) Delete(ctx context.Context, g chunk.Grant, ids []chunk.BlockID) error {
	if err := s.Store.Delete(ctx, g, ids); err != nil || !slices.ContainsFunc(ids, s.isRecord) {
		return err
	}
	return s.logs.Load().Delete(ctx, g, ids)
}

// List implements chunk.Store. If both stores have an id, it lists the record, which Read returns.
func (s *WithLogs) List(ctx context.Context, g chunk.Grant, owner *chunk.Owner, after chunk.BlockID, limit int) ([]chunk.Info, error) {
	blocks, err := s.Store.List(ctx, g, owner, after, limit)
	logs := s.logs.Load()
	if err != nil || logs == nil {
		return blocks, err
	}
	records, err := logs.List(ctx, g, owner, after, limit)
	if err != nil {
		return nil, err
	}
	all := append(records, blocks...)
	slices.SortStableFunc(all, func(a, b chunk.Info) int { return bytes.Compare(a.ID[:], b.ID[:]) })
	all = slices.CompactFunc(all, func(a, b chunk.Info) bool { return a.ID == b.ID })
	return all[:min(len(all), limit)], nil
}

// Health implements chunk.HealthReporter.
func (s *WithLogs) Health(ctx context.Context, g chunk.Grant) (chunk.Health, error) {
	h, err := s.Store.Health(ctx, g)
	if logs := s.logs.Load(); logs != nil && logs.failure() != nil {
		h.Failure = cmp.Or(h.Failure, logs.failure().Error())
	}
	return h, err
}

// ReadRanges implements ranges.Reader.
func (s *WithLogs) ReadRanges(reads []*ranges.Read) {
	if !slices.ContainsFunc(reads, func(r *ranges.Read) bool { return s.isRecord(r.ID) }) {
		s.Store.ReadRanges(reads)
	}
}
