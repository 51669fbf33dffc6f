package server

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/metadata"

	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
)

// maxQueued bounds the bytes that wait for a client that does not read. A
// client further behind loses its stream and resumes.
const maxQueued = 64 << 20

// clientStream is the server's end of a client's stream.
type clientStream struct {
	id   core.StreamID
	peer string
	out  *mailbox[[]byte] // encoded frames; closed = end the stream after them

	queued  atomic.Int64  // bytes in out and being sent
	session atomic.Uint64 // its id, once it was welcomed
	trusted atomic.Bool   // it was welcomed, and its token lacks meta.LabelUntrusted

	// slots has an element for each received message that the core has not stepped.
	// When it is full, the server stops reading from the client.
	slots chan struct{}
}

// maxUnstepped bounds the messages of one stream that wait for the core.
const maxUnstepped = 4

// batchEnd is the last frame of a message: its place becomes free.
type batchEnd struct {
	core.StreamFrame
	slots <-chan struct{}
}

// send queues a frame. It reports false when the client is too far behind; the
// queue is then closed.
func (s *clientStream) send(f meta.Frame) bool {
	b := encodeBounded(f)
	if s.queued.Add(int64(len(b))) > maxQueued {
		s.out.close()
		return false
	}
	s.out.put(b)
	return true
}

// maxFrame is the largest frame that fits a message together with its header.
const maxFrame = rpc.MaxMessage - 1024

// encodeBounded encodes a frame, replacing the outcome of an oversized reply with an
// error. Sending it would end the stream, and the client would ask again forever.
func encodeBounded(f meta.Frame) []byte {
	b := meta.EncodeFrame(nil, f)
	reply, ok := f.(*meta.Reply)
	if !ok || len(b) <= maxFrame {
		return b
	}
	failed := *reply
	failed.Outcome = meta.Failed(errs.E("session.reply", errs.IO, fmt.Sprintf("reply of %d bytes, the limit is %d", len(b), maxFrame), nil))
	return meta.EncodeFrame(nil, &failed)
}

func (h *host) stream(id core.StreamID) *clientStream {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.streams[id]
}

// serve runs a client's stream until either side ends it.
func (h *host) serve(fs rpc.FrameStream) error {
	position := func() ([]byte, error) { return nil, nil }
	if seen, ok := clientPosition(fs.Context()); ok {
		switch err := h.positions.check(fs.Context(), seen); {
		case err == errWentBack:
			return refuse(fs, &meta.Evicted{Err: errWentBack})
		case errs.Is(err, errs.NotLeader):
			return refuse(fs, &meta.NotLeader{Address: errs.HintOf(err)})
		case err != nil:
			return err
		}
		position = h.positions.announcer()
	}
	h.mu.Lock()
	h.last++
	st := &clientStream{id: core.StreamID(h.last), peer: fs.Peer(), out: newMailbox[[]byte](), slots: make(chan struct{}, maxUnstepped)}
	h.streams[st.id] = st
	h.mu.Unlock()
	refreshes := len(metadata.ValueFromIncomingContext(fs.Context(), meta.HeaderRefreshesMaps)) > 0
	if !refreshes {
		h.staleMaps.Add(1)
		defer h.staleMaps.Add(-1)
	}
	reportsUse := len(metadata.ValueFromIncomingContext(fs.Context(), meta.HeaderReportsUse)) > 0
	h.mail.put(core.StreamOpened{Stream: st.id, Peer: st.peer, RefreshesMaps: refreshes, ReportsUse: reportsUse})
	defer func() {
		st.out.close()
		h.mu.Lock()
		delete(h.streams, st.id)
		h.mu.Unlock()
		h.mail.put(core.StreamClosed{Stream: st.id})
	}()
	defer context.AfterFunc(h.ctx, st.out.close)() // the replica may have been shut down just now
	received := make(chan error, 1)
	go func() { // ends with the stream's context, which ends when serve returns
		received <- h.receive(fs, st)
		st.out.close()
	}()
	if err := st.sendAll(fs, position); err != nil {
		return err
	}
	select {
	case err := <-received:
		return err
	default:
		return nil // the core closed the stream
	}
}

// receive feeds the core with a client's frames.
func (h *host) receive(fs rpc.FrameStream, st *clientStream) error {
	history := h.histories.follow(fs.Context())
	defer func() { history.end(st.session.Load() != 0) }()
	for {
		b, err := fs.Recv()
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
		frames, err := meta.DecodeBatch(b)
		if err == nil {
			err = checkOpVersions(frames, h.clusterVersion)
		}
		if err != nil {
			err = errs.E("session.stream", errs.Other, "from "+st.peer, err)
			h.log.Warn("closing a client's stream", "group", h.id, "err", err)
			return err
		}
		if len(frames) == 0 {
			continue
		}
		if err = h.admit(st, frames); err == nil && !st.trusted.Load() {
			err = h.checkUntrusted(fs.Context(), frames)
		}
		if errs.Is(err, errs.Unavailable) {
			return err
		}
		if err == nil {
			err = history.received(b, frames[0], h.group.IsLeading)
		}
		if open, ok := frames[0].(*meta.Open); ok && err == nil {
			if err = h.awaitRecovery(open.Capability.Drive); err != nil && !errs.Is(err, errs.Corrupt) {
				return err // clients of every release try again on another stream
			}
		}
		if err != nil {
			st.send(&meta.Evicted{Err: asError(err)})
			return nil
		}
		select {
		case st.slots <- struct{}{}:
		case <-fs.Context().Done():
			return fs.Context().Err()
		case <-h.ctx.Done():
			return nil
		}
		last := len(frames) - 1
		for _, f := range frames[:last] {
			h.mail.put(core.StreamFrame{Stream: st.id, Frame: f})
		}
		h.mail.put(batchEnd{core.StreamFrame{Stream: st.id, Frame: frames[last]}, st.slots})
	}
}

// checkOpVersions keeps operations out of the Raft log that another replica might not
// decode. Clients check the cluster version first, so only a faulty one fails here.
func checkOpVersions(frames []meta.Frame, current func() meta.ClusterVersion) error {
	for _, f := range frames {
		switch f := f.(type) {
		case *meta.OpFrame:
			if err := checkOpVersion(f.Op, current); err != nil {
				return err
			}
		case *meta.Log:
			for _, record := range f.Records {
				if !record.Op.Kind().IsRead() && !meta.Describe(record.Op).Delegable {
					return errs.E("session.log", errs.Invalid, fmt.Sprintf("%T cannot be delegated", record.Op), nil)
				}
				if err := checkOpVersion(record.Op, current); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

func checkOpVersion(op meta.Op, current func() meta.ClusterVersion) error {
	if op.Kind().IsRead() || meta.Describe(op).MinVersion == meta.ClusterV1 {
		return nil
	}
	// Only the kind matters here. Older servers can decode a newer flag of a known kind.
	need := meta.Describe(meta.NewOp(op.Kind())).MinVersion
	if current() < need {
		return errs.E("session.op", errs.Unsupported, fmt.Sprintf("%T needs cluster version %d", op, need), nil)
	}
	return nil
}

// sendAll writes queued frames, many to a message, until the queue is closed.
func (s *clientStream) sendAll(fs rpc.FrameStream, position func() ([]byte, error)) error {
	for {
		list := s.out.take()
		if list == nil {
			return nil
		}
		if frame, err := position(); err != nil {
			return err
		} else if frame != nil {
			s.queued.Add(int64(len(frame)))
			list = slices.Insert(list, 0, frame)
		}
		for len(list) > 0 {
			n, size := 0, 0
			for n < len(list) && (n == 0 || size+len(list[n]) <= batchBytes) {
				size += len(list[n]) + binary.MaxVarintLen32
				n++
			}
			if err := fs.Send(meta.EncodeBatch(make([]byte, 0, size), list[:n])); err != nil {
				return err
			}
			for _, b := range list[:n] {
				s.queued.Add(-int64(len(b)))
			}
			list = list[n:]
		}
	}
}

// batchBytes is where a message of frames ends; one frame may be larger.
const batchBytes = 1 << 20

func durationAtLeast(ns int64) time.Duration { return time.Duration(max(ns, 0)) }
