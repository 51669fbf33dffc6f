package server

import (
	"slices"
	"testing"

	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
)

func TestCreditIsHeldOnlyForAFrameThatHasArrived(t *testing.T) {
	credit, op := core.StreamFrame{Frame: &meta.Credit{}}, core.StreamFrame{Frame: &meta.OpFrame{}}
	alone := batchEnd{StreamFrame: credit}
	var got []core.Event
	shareCreditEntries([]core.Event{credit, op, alone, op, credit}, func(ev core.Event) { got = append(got, ev) })
	want := []core.Event{core.HoldProposals{On: true}, credit, op, core.HoldProposals{}, alone, op, credit}
	if !slices.Equal(got, want) {
		t.Fatalf("got %v, want %v", got, want)
	}
}
