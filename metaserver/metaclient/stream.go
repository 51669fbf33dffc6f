package metaclient

import (
	"context"
	"encoding/binary"
	"fmt"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/metadata"

	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/internal/clones"
	"agentdrive/metaserver/meta"
)

// Stream is a client's stream of frames to the presumed leader of a group.
// One goroutine may send while another receives.
type Stream struct {
	fs     rpc.ClientFrameStream
	cancel context.CancelFunc
	client *Client
	group  uint32
	addr   string
	moved  bool // NotLeader or errs.Moved came; the receiver's own

	version atomic.Uint32 // the newest frame version that the server is known to read

	sent *History // or nil
	id   [16]byte // in sent

	welcomed func()       // begins to watch for another leader, once
	next     atomic.Value // string: the leader of a later term, which ended the stream
}

// OpenStream opens a stream to the leader of a group: to the one elected after that
// of the last stream, for which it waits a little; else at hint if given, else at
// whoever is presumed. It lives until ctx ends, Close, or either side
// breaks it. Whether the server leads shows in the frames: the first may be
// NotLeader.
func (c *Client) OpenStream(ctx context.Context, cluster [16]byte, group uint32, hint string) (*Stream, error) {
	return c.OpenStreamOf(ctx, nil, cluster, group, hint)
}

// History records what a client has sent on its streams. With it, the leader refuses
// a copy of the client that was restored from a snapshot. The zero value is ready.
type History = clones.Sender

// OpenStreamOf is OpenStream for the client whose messages h records. h may be nil.
// The client's earlier streams can send no more.
func (c *Client) OpenStreamOf(ctx context.Context, h *History, cluster [16]byte, group uint32, hint string) (*Stream, error) {
	addr := c.elected(ctx, group)
	if addr == "" {
		addr = c.usableHint(hint)
	}
	if addr == "" {
		addr = c.presumed(group)
	}
	cc, err := c.conns.Get(addr)
	if err != nil {
		return nil, err
	}
	var id [16]byte
	if h != nil && ctx.Err() == nil {
		var claim []byte
		id, claim = h.Begin()
		ctx = metadata.AppendToOutgoingContext(ctx, clones.Header, string(claim), meta.HeaderPosition, h.Seen(group))
	}
	ctx, cancel := context.WithCancel(c.withClusterIncarnation(ctx))
	offer := metadata.AppendToOutgoingContext(ctx, meta.HeaderRefreshesMaps, "1", meta.HeaderFrameVersion, fmt.Sprint(meta.MaxFrameVersion))
	fs, err := rpc.OpenFrames(offer, cc, codecFor(addr))
	if err == nil {
		err = fs.Send(meta.EncodeGreeting(meta.Greeting{Cluster: cluster, Group: group}))
	}
	if err != nil {
		cancel()
		c.unanswered(group, addr)
		return nil, err
	}
	s := &Stream{fs: fs, cancel: cancel, client: c, group: group, addr: addr, sent: h, id: id}
	s.welcomed = sync.OnceFunc(func() { go s.watch(ctx) })
	s.version.Store(uint32(c.commonFrameVersion()))
	return s, nil
}

// commonFrameVersion returns a frame version that all servers read, for the frames that precede a server's answer.
func (c *Client) commonFrameVersion() uint8 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.last == nil {
		return meta.FrameVersion
	}
	return meta.FrameVersionAt(c.last.ClusterVersion)
}

// Addr is the server's address.
func (s *Stream) Addr() string { return s.addr }

// Encode encodes a frame for Send, in the version that has been negotiated so far. Any goroutine may call it.
func (s *Stream) Encode(f meta.Frame) []byte {
	return meta.EncodeFrameIn(nil, uint8(s.version.Load()), f)
}

// Send sends encoded frames as one message.
func (s *Stream) Send(frames [][]byte) error {
	size := 0
	for _, f := range frames {
		size += len(f) + binary.MaxVarintLen32
	}
	message := meta.EncodeBatch(make([]byte, 0, size), frames)
	if s.sent != nil && !s.sent.Sending(s.id, message) {
		return errs.E("metaclient.send", errs.Canceled, "a newer stream has been opened", nil)
	}
	return s.fs.Send(message)
}

// Recv returns the frames of the next message. When the stream is over, the
// client learns where to go next.
func (s *Stream) Recv() ([]meta.Frame, error) {
	b, err := s.fs.Recv()
	if err != nil {
		if next, ok := s.next.Load().(string); ok {
			return nil, errs.E("metaclient.recv", errs.NotLeader, s.addr+" leads no longer", nil).WithHint(next)
		}
		if !s.moved { // else it did answer, and the caller hung up
			s.client.unanswered(s.group, s.addr)
		}
		return nil, err
	}
	frames, err := meta.DecodeBatch(b)
	if err != nil {
		return nil, errs.E("metaclient.recv", errs.Other, "from "+s.addr, err)
	}
	s.version.Store(max(s.version.Load(), uint32(meta.BatchVersion(b))))
	if len(frames) > 0 && s.sent != nil {
		if p, ok := frames[0].(*meta.Position); ok {
			s.sent.Saw(s.group, *p)
			frames = frames[1:]
		}
	}
	for _, f := range frames {
		switch f := f.(type) {
		case *meta.NotLeader:
			s.moved = true
			s.client.learn(s.group, s.addr, f.Address)
		case *meta.Evicted:
			s.moved = s.moved || f.Err != nil && f.Err.Kind == errs.Moved
		case *meta.Welcome:
			s.client.remember(s.group, s.addr)
			s.welcomed()
			if s.sent != nil {
				s.sent.Welcomed(s.id)
			}
		}
	}
	return frames, nil
}

// Close abandons the stream; a blocked Recv returns.
func (s *Stream) Close() { s.cancel() }
