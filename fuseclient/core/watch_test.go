package core

import (
	"slices"
	"testing"

	"agentdrive/metaserver/meta"
)

// Only a readable file without a lease is watched, and only if the cluster
// version allows it.
func TestWatchOnlyWhenNeeded(t *testing.T) {
	h := withLeases(t)
	watches := func(when string, off bool, want ...meta.Ino) {
		t.Helper()
		var got []meta.Ino
		for _, f := range frames[*meta.Watch](h) {
			got = append(got, f.Files...)
			if f.Off != off {
				t.Errorf("%s: %+v", when, f)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: watches %v, want %v", when, got, want)
		}
	}
	h.step(OpenFile{Ino: 11})
	watches("below version 3", false)
	h.step(ClusterVersion{meta.ClusterV3})
	watches("at version 3", false, 11)
	h.step(CloseFile{Ino: 11})
	watches("after the close", true, 11)

	h.request(&meta.Lookup{Parent: 1, Name: "f"})
	h.replyWithGrants(h.op().ID, &meta.EntryResult{Attr: regular(10, 0, 1)}, readGrants(1, 10))
	h.step(OpenFile{Ino: 10})
	h.step(OpenWriteOnly{Ino: 12})
	watches("with a lease, or write-only", false)
	h.frame(&meta.Recall{ID: 1, Items: []meta.RecallItem{{Ino: 10, Mode: meta.RecallRelease}}})
	h.completeInval()
	watches("after the recall", false, 10)
}
