// Package clones lets a leader tell a session's client from a copy of it, such as
// a virtual machine that was restored twice or rolled back to a snapshot.
//
// Copies share the session's secret, log sequence numbers and operation IDs, so the
// leader would take the changes of one for retransmissions of the other's. To prevent
// that, both sides keep a running checksum of each stream's messages. A new stream
// begins with a Claim of what the client sent on its earlier ones. The leader accepts
// it only if the last message that it received for the session is among them.
//
// Where the evidence is incomplete the claim is accepted: refusing the true client
// would lose its buffered writes.
package clones

import (
	"fmt"
	"hash/crc32"
	"slices"
	"sync"

	"agentdrive/internal/unique"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
)

// Header is the gRPC header that carries a Claim. Released clients and servers use this name.
const Header = "agentdrive-history-bin"

const (
	maxSums    = 1024 // checksums kept of one stream's newest messages
	maxStreams = 64   // streams kept since the last one that was welcomed
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Position is a point in a stream.
type Position struct {
	Stream [16]byte
	Count  uint64 // messages so far
	Sum    uint32 // of all of them
}

// Add advances the position by one message.
func (p *Position) Add(message []byte) {
	p.Count++
	p.Sum = crc32.Update(p.Sum, castagnoli, message)
}

// sent is what a client has sent on one stream.
type sent struct {
	Position
	sums []uint32 // after each of the newest messages
}

// Claim is what a client says when it opens a stream.
type Claim struct {
	Stream    [16]byte // the new stream
	truncated bool     // earlier is incomplete
	earlier   []sent
}

// Wire codes the fields in order.
func (x *Claim) Wire(c *wire.Coder) {
	c.Fixed(x.Stream[:])
	c.Bool(&x.truncated)
	wire.List(c, &x.earlier, func(c *wire.Coder, s *sent) {
		c.Fixed(s.Stream[:])
		c.U64(&s.Count)
		wire.List(c, &s.sums, (*wire.Coder).U32)
	})
}

const claimVersion = 1

// DecodeClaim reads the value of Header.
func DecodeClaim(b []byte) (*Claim, error) {
	x := new(Claim)
	return x, wire.UnmarshalFrom(b, claimVersion, claimVersion, x)
}

// Includes reports whether the client may have sent everything up to p.
func (x *Claim) Includes(p Position) bool {
	for _, s := range x.earlier {
		if s.Stream != p.Stream {
			continue
		}
		if p.Count > s.Count {
			return false
		}
		behind := s.Count - p.Count
		return behind >= uint64(len(s.sums)) || s.sums[uint64(len(s.sums))-1-behind] == p.Sum
	}
	return x.truncated
}

// Sender is the client's record. The zero value is ready. Safe for concurrent use.
type Sender struct {
	mu        sync.Mutex
	streams   []sent // the last is the current one
	truncated bool
	seen      map[uint32]meta.Position // by group
}

// Saw records a position that a server of a group has sent.
func (h *Sender) Saw(group uint32, p meta.Position) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.seen == nil {
		h.seen = map[uint32]meta.Position{}
	}
	if p.Index > h.seen[group].Index {
		h.seen[group] = p
	}
}

// Seen returns the value of meta.HeaderPosition.
func (h *Sender) Seen(group uint32) string {
	h.mu.Lock()
	defer h.mu.Unlock()
	p := h.seen[group]
	return fmt.Sprint(p.Index, p.Run, p.Term)
}

// Inherit says that another process, whose record is lost, has used the session.
func (h *Sender) Inherit() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.truncated = true
}

// Begin starts a stream and returns its ID and the value of Header.
func (h *Sender) Begin() (stream [16]byte, claim []byte) {
	stream = unique.ID()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.streams = slices.DeleteFunc(h.streams, func(s sent) bool { return s.Count == 0 })
	if len(h.streams) > maxStreams {
		h.streams, h.truncated = slices.Delete(h.streams, 0, 1), true
	}
	claim = wire.Marshal(nil, claimVersion, &Claim{stream, h.truncated, h.streams})
	h.streams = append(h.streams, sent{Position: Position{Stream: stream}})
	return stream, claim
}

// Sending records a message. It returns false if a later stream has begun: the
// message must not be sent then, because that stream's claim lacks it.
func (h *Sender) Sending(stream [16]byte, message []byte) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.streams) == 0 || h.streams[len(h.streams)-1].Stream != stream {
		return false
	}
	s := &h.streams[len(h.streams)-1]
	s.Add(message)
	if len(s.sums) == 2*maxSums {
		s.sums = slices.Delete(s.sums, 0, maxSums)
	}
	s.sums = append(s.sums, s.Sum)
	return true
}

// Welcomed forgets the streams before one that the leader has accepted.
func (h *Sender) Welcomed(stream [16]byte) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if i := slices.IndexFunc(h.streams, func(s sent) bool { return s.Stream == stream }); i >= 0 {
		h.streams, h.truncated = slices.Delete(h.streams, 0, i), false
	}
}
