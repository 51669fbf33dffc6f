package telemetry

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"
)

// Signals, named as in OTLP paths.
const (
	traces  = "traces"
	logs    = "logs"
	metrics = "metrics"
)

const maxSegment = 4 << 20

// record is one span, log record or minute of metrics. It is stored as the line
// "TRACE PLACE UNIXNANO BASE64", so that queries filter without decoding, and a
// damaged line affects no other.
type record struct {
	trace, place []byte
	time         int64
	encoded      []byte
}

func appendRecord(to []byte, trace, place string, at int64, payload []byte) []byte {
	to = fmt.Appendf(to, "%s %s %d ", cmp.Or(trace, "-"), place, at)
	return append(base64.StdEncoding.AppendEncode(to, payload), '\n')
}

func parseRecord(line []byte) (r record, ok bool) {
	space := []byte{' '}
	r.trace, line, _ = bytes.Cut(line, space)
	r.place, line, _ = bytes.Cut(line, space)
	at, line, _ := bytes.Cut(line, space)
	r.encoded, ok = bytes.CutSuffix(line, []byte{'\n'})
	var err error
	r.time, err = strconv.ParseInt(string(at), 10, 64)
	return r, ok && err == nil
}

// payload is nil if the record is damaged.
func (r record) payload() []byte {
	data, err := base64.StdEncoding.AppendDecode(nil, r.encoded)
	if err != nil {
		return nil
	}
	return data
}

type streamKey struct{ workspace, signal string }

type segment struct {
	id, size int64
	modified time.Time
}

type stream struct {
	segments []segment // oldest first
	size     int64
	open     bool // the last segment ends with a whole line of this process
}

// store keeps streams of records in files DIR/WORKSPACE/SIGNAL/ID, within a total
// size. The largest stream loses its oldest file first, so a noisy workspace
// displaces only itself. Nothing is synced.
type store struct {
	dir   string
	limit int64

	mu      sync.Mutex
	streams map[streamKey]*stream
	size    int64
}

func openStore(dir string, limit int64) (*store, error) {
	s := &store{dir: dir, limit: limit, streams: map[streamKey]*stream{}}
	names, err := filepath.Glob(filepath.Join(dir, "*", "*", "*.seg")) // sorted
	for _, name := range names {
		var id int64
		info, err := os.Stat(name)
		if _, scanErr := fmt.Sscanf(filepath.Base(name), "%d.seg", &id); err != nil || scanErr != nil {
			continue
		}
		parent := filepath.Dir(name)
		st := s.stream(streamKey{filepath.Base(filepath.Dir(parent)), filepath.Base(parent)})
		st.segments = append(st.segments, segment{id, info.Size(), info.ModTime()})
		st.size, s.size = st.size+info.Size(), s.size+info.Size()
	}
	if err != nil {
		return s, err
	}
	return s, s.evict(0)
}

func (s *store) stream(key streamKey) *stream {
	if s.streams[key] == nil {
		s.streams[key] = &stream{}
	}
	return s.streams[key]
}

func (s *store) path(key streamKey, id int64) string {
	return filepath.Join(s.dir, key.workspace, key.signal, fmt.Sprintf("%020d.seg", id))
}

// evict frees space for n more bytes.
func (s *store) evict(n int64) error {
	for s.size > 0 && s.size+n > s.limit {
		var key streamKey
		largest := &stream{}
		for k, st := range s.streams {
			if st.size > largest.size {
				key, largest = k, st
			}
		}
		oldest := largest.segments[0]
		if err := os.Remove(s.path(key, oldest.id)); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
		largest.segments, largest.size, s.size = largest.segments[1:], largest.size-oldest.size, s.size-oldest.size
	}
	return nil
}

// append stores whole lines.
func (s *store) append(key streamKey, lines []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	st, segmentSize := s.stream(key), min(s.limit/32, maxSegment)
	for len(lines) > 0 {
		n := min(len(lines), int(segmentSize)) - 1
		n += bytes.IndexByte(lines[n:], '\n') + 1
		if err := s.evict(int64(n)); err != nil {
			return err
		}
		if count := len(st.segments); count == 0 {
			st.segments = []segment{{id: time.Now().UnixNano()}}
		} else if last := st.segments[count-1]; last.size >= segmentSize || !st.open && last.size > 0 {
			st.segments = append(st.segments, segment{id: max(time.Now().UnixNano(), last.id+1)})
		}
		last := &st.segments[len(st.segments)-1]
		written, err := appendFile(s.path(key, last.id), lines[:n])
		last.size, last.modified, st.size, s.size = last.size+written, time.Now(), st.size+written, s.size+written
		st.open = err == nil
		if err != nil {
			return err
		}
		lines = lines[n:]
	}
	return nil
}

func appendFile(name string, data []byte) (int64, error) {
	if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
		return 0, err
	}
	f, err := os.OpenFile(name, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return 0, err
	}
	n, err := f.Write(data)
	return int64(n), errors.Join(err, f.Close())
}

func (s *store) segments(key streamKey) []segment {
	s.mu.Lock()
	defer s.mu.Unlock()
	if st := s.streams[key]; st != nil {
		return slices.Clone(st.segments)
	}
	return nil
}

// read returns a segment from an offset on, or nothing if it has been evicted.
func (s *store) read(key streamKey, seg segment, offset int64) ([]byte, error) {
	f, err := os.Open(s.path(key, seg.id))
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	defer f.Close()
	data := make([]byte, max(seg.size-offset, 0))
	n, err := f.ReadAt(data, offset)
	return data[:n], err
}

// scan visits records in reverse order of arrival until visit returns false. It
// may skip those that arrived before since.
func (s *store) scan(key streamKey, since time.Time, visit func(record) bool) error {
	for _, seg := range slices.Backward(s.segments(key)) {
		if seg.size > 0 && seg.modified.Before(since) {
			break
		}
		data, err := s.read(key, seg, 0)
		if err != nil {
			return err
		}
		for _, line := range slices.Backward(slices.Collect(bytes.Lines(data))) {
			if r, ok := parseRecord(line); ok && !visit(r) {
				return nil
			}
		}
	}
	return nil
}
