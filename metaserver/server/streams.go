package server

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/metadata"

	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// maxQueued bounds the bytes that wait for a client that does not read. A
// client further behind loses its stream and resumes.
const maxQueued = 64 << 20

// clientStream is the server's end of a client's stream.
type clientStream struct {
	id    core.StreamID
	peer  string
	actor string           // from meta.HeaderActor
	out   *mailbox[[]byte] // encoded frames; closed = end the stream after them

	version uint8 // of the frames in out; the client's frames may have any

	queued  atomic.Int64  // bytes in out and being sent
	session atomic.Uint64 // its id, once it was welcomed
	// trusted: it has proved the cluster's key, and was not welcomed with a token that has meta.LabelUntrusted.
	trusted atomic.Bool
	cause   atomic.Pointer[error] // see finish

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
	b := encodeBounded(s.version, f)
	if s.queued.Add(int64(len(b))) > maxQueued {
		s.out.close()
		return false
	}
	s.out.put(b)
	return true
}

// finish ends the stream after its queued frames, with the error of the first call.
func (s *clientStream) finish(err error) {
	s.cause.CompareAndSwap(nil, &err)
	s.out.close()
}

// maxFrame is the largest frame that fits a message together with its header.
const maxFrame = rpc.MaxMessage - 1024

// encodeBounded encodes a frame, replacing the outcome of an oversized reply with an
// error. Sending it would end the stream, and the client would ask again forever.
func encodeBounded(version uint8, f meta.Frame) []byte {
	b := meta.EncodeFrameIn(nil, version, f)
	reply, ok := f.(*meta.Reply)
	if !ok || len(b) <= maxFrame {
		return b
	}
	failed := *reply
	failed.Outcome = meta.Failed(errs.E("session.reply", errs.IO, fmt.Sprintf("reply of %d bytes, the limit is %d", len(b), maxFrame), nil))
	return meta.EncodeFrameIn(nil, version, &failed)
}

// streamSet serves the clients' streams of one group.
type streamSet struct {
	replica       *replica
	guard         *guard
	mail          *mailbox[core.Event] // of the core
	ctx           context.Context      // of the core
	awaitRecovery func(meta.DriveID) error

	blocks    blockChecker
	clones    cloneDetector
	positions positions
	staleMaps atomic.Int64  // streams without meta.HeaderRefreshesMaps
	last      atomic.Uint64 // newest stream id

	mu   sync.Mutex // guards byID; leaf
	byID map[core.StreamID]*clientStream
}

func (s *streamSet) get(id core.StreamID) *clientStream {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byID[id]
}

// welcome binds a stream to its session, before its Welcome is completed and sent.
func (s *streamSet) welcome(id core.StreamID, session meta.SessionID) {
	st := s.get(id)
	if st == nil {
		return
	}
	if st.trusted.Load() {
		record, err := readBy(s.replica.view, state.FindSession, session)
		st.trusted.Store(err == nil && !record.Token.Untrusted())
	}
	st.session.Store(uint64(session))
}

func (s *streamSet) trusts(id core.StreamID) bool {
	st := s.get(id)
	return st != nil && st.trusted.Load()
}

// send queues a frame of the core, unless the stream has ended.
func (s *streamSet) send(id core.StreamID, f meta.Frame) {
	st := s.get(id)
	if st == nil {
		return
	}
	if !st.send(f) {
		s.replica.log.Warn("closing the stream of a client that does not read", "group", s.replica.id, "peer", st.peer)
		s.mail.put(core.StreamClosed{Stream: id})
	}
}

// end closes a stream after its queued frames.
func (s *streamSet) end(id core.StreamID) {
	if st := s.get(id); st != nil {
		st.out.close()
	}
}

// serve runs a client's stream until either side ends it.
func (s *streamSet) serve(fs rpc.FrameStream) error {
	version := frameVersion(fs.Context())
	position := func() ([]byte, error) { return nil, nil }
	if seen, ok := clientPosition(fs.Context()); ok {
		switch err := s.positions.check(fs.Context(), seen); {
		case err == errWentBack:
			return refuse(fs, &meta.Evicted{Err: errWentBack})
		case errs.Is(err, errs.NotLeader):
			return refuse(fs, &meta.NotLeader{Address: errs.HintOf(err)})
		case err != nil:
			return err
		}
		position = s.positions.announcer(version)
	}
	st := &clientStream{id: core.StreamID(s.last.Add(1)), peer: fs.Peer(), version: version, out: newMailbox[[]byte](), slots: make(chan struct{}, maxUnstepped)}
	st.trusted.Store(rpc.HoldsKey(fs.Context()))
	st.actor = strings.Join(metadata.ValueFromIncomingContext(fs.Context(), meta.HeaderActor), ":")
	s.mu.Lock()
	s.byID[st.id] = st
	s.mu.Unlock()
	hasHeader := func(name string) bool { return len(metadata.ValueFromIncomingContext(fs.Context(), name)) > 0 }
	refreshes := hasHeader(meta.HeaderRefreshesMaps)
	if !refreshes {
		s.staleMaps.Add(1)
		defer s.staleMaps.Add(-1)
	}
	s.mail.put(core.StreamOpened{
		Stream: st.id, Peer: st.peer, RefreshesMaps: refreshes, ReportsUse: hasHeader(meta.HeaderReportsUse),
		AccessLeases: hasHeader(meta.HeaderAccessLeases), KeepsProofs: hasHeader(meta.HeaderKeepsProofs), Keyless: !rpc.HoldsKey(fs.Context()),
		Drive: clientDrive(fs.Context()), ReportsLocks: hasHeader(meta.HeaderReportsLocks), ContendedFiles: hasHeader(meta.HeaderContendedFiles),
		BlanketLease: hasHeader(meta.HeaderBlanketLease),
	})
	defer func() {
		st.out.close()
		s.mu.Lock()
		delete(s.byID, st.id)
		s.mu.Unlock()
		s.mail.put(core.StreamClosed{Stream: st.id})
	}()
	defer context.AfterFunc(s.ctx, st.out.close)()
	go func() { // ends with the stream's context, which ends when serve returns
		st.finish(s.receive(fs, st))
	}()
	if err := st.sendAll(fs, position); err != nil {
		return err
	}
	if err := st.cause.Load(); err != nil {
		return *err
	}
	return nil // the core closed the stream
}

// frameVersion returns the newest frame version that both this server and a stream's client read.
func frameVersion(ctx context.Context) uint8 {
	var offer meta.ClusterVersion
	for _, value := range metadata.ValueFromIncomingContext(ctx, meta.HeaderFrameVersion) {
		_, _ = fmt.Sscan(value, &offer) // it stays 0
	}
	return meta.FrameVersionAt(offer)
}

// clientDrive reads meta.HeaderDrive, or returns 0.
func clientDrive(ctx context.Context) (drive meta.DriveID) {
	for _, value := range metadata.ValueFromIncomingContext(ctx, meta.HeaderDrive) {
		_, _ = fmt.Sscan(value, &drive) // it stays 0
	}
	return drive
}

// receive feeds the core with a client's frames.
func (s *streamSet) receive(fs rpc.FrameStream, st *clientStream) error {
	queue := &checkQueue{ctx: fs.Context(), streams: s, stream: st}
	followed := s.clones.follow(fs.Context())
	defer func() { followed.end(st.session.Load() != 0) }()
	for {
		b, err := fs.Recv()
		if err == io.EOF {
			queue.drain()
			return nil
		}
		if err != nil {
			return err
		}
		frames, err := meta.DecodeBatch(b)
		if err == nil {
			err = checkOpVersions(frames, s.replica.clusterVersion)
		}
		if err != nil {
			err = errs.E("session.stream", errs.Other, "from "+st.peer, err)
			s.replica.log.Warn("closing a client's stream", "group", s.replica.id, "err", err)
			return err
		}
		if len(frames) == 0 {
			continue
		}
		if err = s.guard.admit(st, frames); errs.Is(err, errs.Unavailable) {
			return err
		}
		if err == nil {
			err = followed.received(b, frames[0], s.replica.group.IsLeading)
		}
		if open, ok := frames[0].(*meta.Open); ok && err == nil {
			if err = s.awaitRecovery(open.Capability.Drive); err != nil && !errs.Is(err, errs.Corrupt) {
				return err // clients of every release try again on another stream
			}
		}
		if err != nil {
			st.send(&meta.Evicted{Err: asError(err)})
			return nil
		}
		if !queue.add(frames, len(b)) {
			return fs.Context().Err()
		}
	}
}

// deliver gives frames to the core. It reports false if the stream or the core has ended.
func (s *streamSet) deliver(ctx context.Context, st *clientStream, frames []meta.Frame) bool {
	select {
	case st.slots <- struct{}{}:
	case <-ctx.Done():
		return false
	case <-s.ctx.Done():
		return false
	}
	last := len(frames) - 1
	events := make([]core.Event, 0, len(frames))
	for _, f := range frames[:last] {
		events = append(events, core.StreamFrame{Stream: st.id, Frame: f})
	}
	s.mail.put(append(events, batchEnd{core.StreamFrame{Stream: st.id, Frame: frames[last]}, st.slots})...)
	return true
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
	if op.Kind().IsRead() {
		return nil
	}
	need := meta.Describe(op).MinVersion
	if need == meta.ClusterV1 || op.Kind() == meta.KindMake && need == meta.GateTmpfile { // every server decodes a flag in the mode
		return nil
	}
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

// refuse answers the client of a stream with one frame.
func refuse(fs rpc.FrameStream, answer meta.Frame) error {
	if _, err := fs.Recv(); err != nil { // a client that cannot send its first frame reads no answer
		return err
	}
	return fs.Send(meta.EncodeBatch(nil, [][]byte{meta.EncodeFrameIn(nil, frameVersion(fs.Context()), answer)}))
}

func asError(err error) *errs.Error {
	if e, ok := errors.AsType[*errs.Error](err); ok {
		return e
	}
	return errs.E("session", errs.Other, "", err)
}
