package server

import (
	"bytes"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/erasure"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

func (w *cold) object(i int) (data []byte) {
	name := testObjDir + w.record(i).Cold.PieceID(w.blocks[i].ID, 0).String()
	w.objects.change(func() { data = w.objects.byName[name] })
	return data
}

// convertAsReleased stores a block in S3 with the requests of release da1075a.
func (w *cold) convertAsReleased(i int) {
	block := w.blocks[i]
	plans := tree.Conversions{List: []tree.Conversion{{
		ID: block.ID, From: block.Epoch, Epoch: block.Epoch, Copies: block.Acked, Layout: chunk.Layout{Tag: 7, Bucket: testBucket},
	}}}
	w.must(w.tEnv.Group.Submit(w.ctx, &state.ConvertBlocks{Next: plans}))
	c, err := w.srv.chunks.Client(block.Acked[0])
	w.must(err)
	w.must(w.maintainer.RefreshMap(w.ctx, true))
	layout := &plans.List[0].Layout
	*layout, err = c.Convert(w.ctx, w.maintainer.Grant(chunk.RightRead|chunk.RightWrite), w.maintainer.Map.ColdBlock(1, block.ID, block.Len, *layout))
	w.must(err)
	w.must(w.tEnv.Group.Submit(w.ctx, &state.ConvertBlocks{Done: plans}))
}

func TestTierObjectsAreEncrypted(t *testing.T) {
	const random, text, released = 5, 6, 7
	w := newCold(t)
	w.add(chunk.BlockID{0xf0}, bytes.Repeat([]byte("a secret"), chunk.MaxBlock/8))
	w.set(erasure.Scheme{}, testBucket)
	w.add(chunk.BlockID{0xf1}, w.content[random])
	w.convertAsReleased(released)
	w.settle()
	w.wantStored(0, len(w.blocks))
	w.wantReadable(1)
	if !bytes.Equal(w.object(released), w.content[released]) {
		t.Error("the object in the released format is not the plain block")
	}
	if o := w.object(text); len(o) > chunk.MaxBlock/100 || bytes.Contains(o, []byte("secret")) || bytes.Contains(w.object(random), w.content[random][:16]) {
		t.Errorf("an object is readable, or the text has %d bytes", len(o))
	}

	// A read needs only its own frame, and that cannot be moved.
	object, size := w.object(random), int(w.record(random).Cold.Encryption.Frames[0])
	w.objects.change(func() {
		copy(object, object[size:2*size])
		clear(object[2*size:])
	})
	got, err := w.read(1, w.se.welcome.Grant, random, chunk.SumStride+5, 100)
	if err != nil || !bytes.Equal(got, w.content[random][chunk.SumStride+5:][:100]) {
		t.Errorf("the intact frame: wrong data or %v", err)
	}
	_, err = w.read(1, w.se.welcome.Grant, random, 0, 1)
	wantError(t, err, errs.Corrupt, "fails its checksums")

	locateAsReleased := func(i int) error {
		return w.mc.Leader(w.ctx, 1, meta.CallLocate, &meta.LocateCall{Group: 1, Block: w.blocks[i].ID}, new(meta.LocateReply))
	}
	w.must(locateAsReleased(released))
	wantError(t, locateAsReleased(text), errs.Version, "upgrade")
}
