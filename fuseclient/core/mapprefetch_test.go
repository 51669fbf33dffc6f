package core

import (
	"testing"

	"agentdrive/metaserver/meta"
)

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
