package core

import (
	"slices"
	"testing"

	"agentdrive/metaserver/meta"
)

func TestWaitingForSpaceIsProgressOfARecall(t *testing.T) {
	h := withCredit(t)
	h.hold(meta.LeaseWrite, regular(10, 0, 1))
	h.write(10, 0, 1<<20)
	h.frame(&meta.Recall{ID: 7, Items: []meta.RecallItem{{Ino: 10, Mode: meta.RecallQuery}}})
	h.c.recallsWithProgress()
	h.request(GetSpace{})
	if got := h.c.recallsWithProgress(); !slices.Equal(got, []uint64{7}) {
		t.Errorf("recalls with progress: %v", got)
	}
}
