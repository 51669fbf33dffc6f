package core

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// withPendingMapPrefetch reads two of five small files that another mount
// created. It returns the ids of the ReadMaps, including those that prefetch
// the other three.
func withPendingMapPrefetch(t *testing.T) (*harness, map[meta.Ino]meta.OpID) {
	h := withCredit(t)
	for i := range meta.Ino(5) {
		h.hold(meta.LeaseRead, regular(10+i, 100, 3))
	}
	h.readVia(10, mapOf(regular(10, 100, 3), pattern(0, 100)))
	id := h.request(ReadFile{Ino: 11, Len: 100})
	asked := map[meta.Ino]meta.OpID{}
	for _, o := range frames[*meta.OpFrame](h) {
		m := o.Op.(*meta.ReadMap)
		asked[m.Ino] = o.ID
		if m.Off != 0 || m.Len != meta.MaxSize {
			t.Fatalf("%+v", m)
		}
	}
	if len(asked) != 4 || asked[10] != 0 {
		t.Fatalf("asked for maps of %v", asked)
	}
	h.reply(asked[11], mapOf(regular(11, 100, 3), pattern(0, 100)))
	h.wantResult(id)
	return h, asked
}

func TestMapsOfNeighbours(t *testing.T) {
	h, asked := withPendingMapPrefetch(t)
	data := pattern(0, 100)
	h.reply(asked[12], mapOf(regular(12, 100, 3), data))
	if p := h.read(12, 0, 100); !p.Keep {
		t.Fatal("not kept")
	}
	waits := h.c.Stats().Waits
	id := h.request(ReadFile{Ino: 13, Len: 100})
	h.wantQuiet("its map is being prefetched")
	h.reply(asked[13], mapOf(regular(13, 100, 3), data))
	h.wantData(h.wantResult(id).(*FilePlan), data, nil)
	if n := h.c.Stats().Waits - waits; n != 1 {
		t.Fatalf("%d replies waited for", n)
	}
	// A map whose prefetch failed is requested again.
	id = h.request(ReadFile{Ino: 14, Len: 100})
	h.replyErr(asked[14], errs.IO)
	h.reply(h.op().ID, mapOf(regular(14, 100, 3), data))
	h.wantData(h.wantResult(id).(*FilePlan), data, nil)
}

// A prefetched map is discarded if the lease under which it was requested has
// ended.
func TestMapOfNeighbourRecalled(t *testing.T) {
	h, asked := withPendingMapPrefetch(t)
	h.frame(&meta.Recall{ID: 5, Items: []meta.RecallItem{{Ino: 12, Mode: meta.RecallRelease}}})
	for _, v := range take[Invalidate](h) {
		h.step(Invalidated{Token: v.Token})
	}
	one(h, frames[*meta.Ack](h), "acks")
	h.hold(meta.LeaseRead, regular(12, 50, 4))
	h.reply(asked[12], mapOf(regular(12, 100, 3), pattern(0, 100)))
	id := h.request(ReadFile{Ino: 12, Len: 100})
	h.reply(h.op().ID, mapOf(regular(12, 50, 4), pattern(7, 50)))
	h.wantData(h.wantResult(id).(*FilePlan), pattern(7, 50), nil)
}

func TestNoMapsArePrefetchedAtLowBandwidth(t *testing.T) {
	const files = 32
	h := withLeases(t)
	h.step(ClusterVersion{meta.ClusterV2})
	h.frame(&meta.LogWindow{Bytes: meta.MaxInline})
	h.hold(meta.LeaseRead, dirAttr(1))
	for i := range meta.Ino(2 * files) {
		h.hold(meta.LeaseRead, regular(10+i, 100, 3))
		h.c.leases.nodeOf(10 + i).parent = 1
	}
	for i := range meta.Ino(files) {
		h.readVia(10+i, mapOf(regular(10+i, 100, 3), pattern(0, 100))) // with one request
	}
	h.frame(&meta.LogWindow{Bytes: 1 << 20})
	h.c.cfg.MissEarns = minFetch
	h.request(ReadFile{Ino: 10 + files, Len: 100})
	if list, ok := h.op().Op.(*meta.ListDir); !ok || !list.Maps {
		t.Errorf("sent %+v, want a listing with maps", list)
	}
}
