package core

import (
	"testing"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// Raft refuses a longer entry, and so every item in it.
func TestLargeCommandsDoNotShareAnEntry(t *testing.T) {
	value := make([]byte, meta.MaxRecordValue)
	for _, op := range []state.Internal{
		&state.PutRecord{Key: "k", Value: value},
		&state.Import{Backup: "b", Pairs: []state.Pair{{Value: value}}},
		&state.StagePatch{Records: []state.Pair{{Value: value}}},
		&state.ReplayWriteLog{Op: &meta.Write{Extents: []meta.Extent{{Len: meta.MaxInline, Kind: meta.ExtentInline, Inline: value[:meta.MaxInline]}}}},
	} {
		var p proposer
		for range 200 {
			p.addInternal(op)
		}
		var e state.Entry
		for _, x := range p.takeBatch() {
			e.Items = append(e.Items, x.item)
		}
		if size := len(state.EncodeEntry(nil, &e)); size > meta.MaxEntry {
			t.Errorf("%d of %T make an entry of %d bytes", len(e.Items), op, size)
		}
	}
}

func TestHeldProposalsShareAnEntry(t *testing.T) {
	sc := newScript(t)
	sc.lead(BecameLeader{})
	sc.step(HoldProposals{On: true})
	sc.step(SubmitAll{Token: 1, Ops: []state.Internal{&state.ForgetFreed{}, &state.Swept{}}})
	sc.want()
	sc.step(Submit{Token: 2, Op: &state.RemoveRecord{}})
	sc.want()
	sc.step(HoldProposals{})
	sc.want("propose ForgetFreed, Swept, RemoveRecord")
	sc.apply()
	sc.want("submitted", "submitted")

	sc.step(HoldProposals{On: true})
	sc.step(Submit{Token: 3, Op: &state.Swept{}})
	sc.step(LostLeadership{})
	sc.want("submitted: not_leader")
}
