package server

import (
	"context"
	"io"
	"sync/atomic"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
)

func TestOversizedReplyFailsAlone(t *testing.T) {
	st := &clientStream{out: newMailbox[[]byte]()}
	for id, size := range []int{rpc.MaxMessage, 10} {
		if !st.send(&meta.Reply{ID: meta.OpID(id + 1), Outcome: meta.Outcome{Result: &meta.BytesResult{Data: make([]byte, size)}}}) {
			t.Fatal("the stream was closed")
		}
	}
	frames, err := meta.DecodeBatch(meta.EncodeBatch(nil, st.out.take()))
	if err != nil || len(frames) != 2 {
		t.Fatal(len(frames), err)
	}
	big, small := frames[0].(*meta.Reply), frames[1].(*meta.Reply)
	if big.ID != 1 || big.Outcome.Err == nil || big.Outcome.Err.Kind != errs.IO || small.Outcome.Err != nil {
		t.Errorf("errors: %v and %v", big.Outcome.Err, small.Outcome.Err)
	}
}

// floodStream is a client that always has another message.
type floodStream struct {
	rpc.FrameStream
	ctx   context.Context
	calls atomic.Int64
	limit int64 // beyond it the client hangs up
	full  chan struct{}
	check func(call int64)
}

func (f *floodStream) Recv() ([]byte, error) {
	n := f.calls.Add(1)
	f.check(n)
	if n == maxUnstepped+1 {
		close(f.full)
	}
	if n > f.limit {
		return nil, io.EOF
	}
	one := meta.EncodeFrame(nil, &meta.Renew{Seq: uint64(n)})
	return meta.EncodeBatch(nil, [][]byte{one, one}), nil
}

func (f *floodStream) Context() context.Context { return f.ctx }

// A client that sends faster than the core steps is not read from; nothing of
// it is lost.
func TestReceiveWaitsForTheCore(t *testing.T) {
	h := &streamSet{replica: new(replica), mail: newMailbox[core.Event](), ctx: context.Background()}
	st := &clientStream{id: 1, slots: make(chan struct{}, maxUnstepped)}
	var stepped atomic.Int64 // messages
	fs := &floodStream{ctx: context.Background(), limit: 50, full: make(chan struct{})}
	fs.check = func(call int64) {
		// The message of this call is the one behind those that wait.
		if waiting := call - 1 - stepped.Load(); waiting > maxUnstepped {
			t.Errorf("%d messages wait", waiting)
		}
	}
	done := make(chan error, 1)
	go func() {
		done <- h.receive(fs, st)
		h.mail.close()
	}()
	<-fs.full
	frames := 0
	for list := h.mail.take(); list != nil; list = h.mail.take() {
		for _, ev := range list {
			frames++
			if e, ok := ev.(batchEnd); ok {
				stepped.Add(1)
				<-e.slots
			}
		}
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	if frames != 100 {
		t.Errorf("%d frames arrived, want 100", frames)
	}
}

// A receiver that waits for a slot ends with its stream and with the server.
func TestReceiveEndsWhileItWaits(t *testing.T) {
	for _, which := range []string{"stream", "server"} {
		hctx, hstop := context.WithCancel(context.Background())
		sctx, sstop := context.WithCancel(context.Background())
		h := &streamSet{replica: new(replica), mail: newMailbox[core.Event](), ctx: hctx}
		fs := &floodStream{ctx: sctx, limit: 50, full: make(chan struct{}), check: func(int64) {}}
		done := make(chan error, 1)
		go func() { done <- h.receive(fs, &clientStream{id: 1, slots: make(chan struct{}, maxUnstepped)}) }()
		<-fs.full
		if which == "stream" {
			sstop()
		} else {
			hstop()
		}
		<-done
		hstop()
		sstop()
	}
}
