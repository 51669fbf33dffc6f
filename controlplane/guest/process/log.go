package process

import (
	"fmt"
	"sort"
	"sync"

	"agentdrive/internal/broadcast"
)

// Stream tells the two outputs of a process apart.
type Stream int

// The streams.
const (
	Stdout Stream = iota
	Stderr
)

// String is the name used on the wire.
func (s Stream) String() string {
	if s == Stderr {
		return "stderr"
	}
	return "stdout"
}

const (
	chunkBytes    = 32 << 10 // a chunk is closed when it reaches this
	chunkOverhead = 64       // counted for each chunk, so that tiny ones are not free
)

// Log keeps the newest output of a process, each stream up to a limit, in the
// order of arrival. Safe for concurrent use by one writer for each stream and
// any number of readers. Wherever a reader misses output, it gets a line that
// says how much; that line does not count toward any limit.
type Log struct {
	limit int // bytes for each stream

	mu      sync.Mutex // guards all below
	seq     uint64     // number of the newest chunk
	newest  Stream     // the stream it belongs to
	streams [2]lane
	changed broadcast.Signal
}

// lane is what is kept of one stream.
type lane struct {
	chunks  []chunk // ascending seq
	bytes   int
	written int64 // bytes ever written, including discarded ones
}

// chunk is a piece of output. Bytes once written never change, so readers may
// keep slices of data while more is appended.
type chunk struct {
	seq   uint64
	data  []byte
	start int64 // offset of data in its stream
}

// Piece is output of one stream. Data must not be modified.
type Piece struct {
	Stream Stream
	Data   []byte
}

// Cursor is a position in a Log; the zero value is its beginning.
type Cursor struct {
	seq  uint64
	off  int
	read [2]int64 // offset reached in each stream
}

// newLog returns a log that keeps limit bytes of each stream.
func newLog(limit int) *Log { return &Log{limit: limit} }

// write appends a copy of data.
func (l *Log) write(s Stream, data []byte) {
	if len(data) == 0 {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	lane := &l.streams[s]
	if n := len(lane.chunks); n > 0 && l.newest == s && len(lane.chunks[n-1].data)+len(data) <= chunkBytes {
		c := &lane.chunks[n-1]
		c.data = append(c.data, data...)
	} else {
		l.seq++
		l.newest = s
		lane.chunks = append(lane.chunks, chunk{l.seq, append([]byte(nil), data...), lane.written})
		lane.bytes += chunkOverhead
	}
	lane.bytes += len(data)
	lane.written += int64(len(data))
	for lane.bytes > l.limit && len(lane.chunks) > 1 {
		lane.bytes -= len(lane.chunks[0].data) + chunkOverhead
		lane.chunks[0].data = nil
		lane.chunks = lane.chunks[1:]
	}
	l.changed.Notify()
}

// Since returns what was written after c and is still kept, the position after
// it, and a channel that is closed when there is more to see.
func (l *Log) Since(c Cursor) ([]Piece, Cursor, <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	var out []Piece
	l.eachLocked(c.seq, func(s Stream, k chunk) {
		data := k.data
		if k.seq == c.seq {
			data = data[c.off:]
		}
		if missed := k.start - c.read[s]; missed > 0 {
			notice := truncationNotice(missed)
			if c.read[s] > 0 {
				notice = "\n" + notice // the reader may be in the middle of a line
			}
			out = append(out, Piece{s, []byte(notice)})
		}
		if len(data) > 0 {
			out = append(out, Piece{s, data})
		}
		c.seq, c.off, c.read[s] = k.seq, len(k.data), k.start+int64(len(k.data))
	})
	return out, c, l.changed.Next()
}

// eachLocked visits the kept chunks from number from on, both streams in the
// order of arrival.
func (l *Log) eachLocked(from uint64, visit func(Stream, chunk)) {
	var next [2]int
	for s := range next {
		chunks := l.streams[s].chunks
		next[s] = sort.Search(len(chunks), func(i int) bool { return chunks[i].seq >= from })
	}
	for {
		s := Stdout
		out, err := l.streams[Stdout].chunks[next[Stdout]:], l.streams[Stderr].chunks[next[Stderr]:]
		switch {
		case len(out) == 0 && len(err) == 0:
			return
		case len(out) == 0, len(err) > 0 && err[0].seq < out[0].seq:
			s = Stderr
		}
		visit(s, l.streams[s].chunks[next[s]])
		next[s]++
	}
}

// Tail returns the newest bytes of one stream, at most limit.
func (l *Log) Tail(s Stream, limit int) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return tail(l.streams[s].chunks, limit, l.streams[s].written)
}

// Merged returns the newest output of both streams in the order of arrival, at
// most limit bytes.
func (l *Log) Merged(limit int) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	var all []chunk
	l.eachLocked(0, func(_ Stream, c chunk) { all = append(all, c) })
	return tail(all, limit, l.streams[Stdout].written+l.streams[Stderr].written)
}

func truncationNotice(omitted int64) string {
	return fmt.Sprintf("[output truncated: %d bytes omitted]\n", omitted)
}

func tail(chunks []chunk, limit int, written int64) string {
	size := 0
	for _, c := range chunks {
		size += len(c.data)
	}
	skip := max(0, size-limit)
	out := make([]byte, 0, size-skip)
	for _, c := range chunks {
		n := min(skip, len(c.data))
		skip -= n
		out = append(out, c.data[n:]...)
	}
	if omitted := written - int64(len(out)); omitted > 0 {
		return truncationNotice(omitted) + string(out)
	}
	return string(out)
}

// size is what the log holds in memory, in bytes.
func (l *Log) size() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.streams[Stdout].bytes + l.streams[Stderr].bytes
}
