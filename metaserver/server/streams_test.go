package server

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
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
