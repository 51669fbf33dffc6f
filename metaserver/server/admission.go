package server

import (
	"reflect"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

var errNoSpace = errs.E("group.propose", errs.NoSpace, "the metadata servers' disk is nearly full", nil).
	WithHint("delete files, or free space on the metadata servers")

// encodeAdmitted encodes an entry without the items that must not be committed,
// and returns why those were refused, by position. Each leaves a placeholder that
// carries its acknowledgements, so outcomes keep their positions and their order.
func (h *host) encodeAdmitted(e state.Entry) (cmd []byte, refused map[int]error) {
	refuse := func(i int, err error) {
		if refused == nil {
			refused, e.Items = map[int]error{}, slices.Clone(e.Items)
		}
		refused[i] = err
		e.Items[i] = state.Item{Internal: &state.AckReplies{Session: e.Items[i].Session, Ops: e.Items[i].Acked}}
	}
	full := h.group.OutOfSpace()
	for i := range e.Items {
		it := &e.Items[i]
		if it.Check != nil {
			it.Check.NoSpace = full
		}
		if err := checkCommandVersion(it.Internal, h.clusterVersion); err != nil {
			refuse(i, err)
		} else if full && addsData(it) && !h.executed(it) {
			refuse(i, errNoSpace)
		}
	}
	// Once committed, an entry that does not decode would stop every replica.
	cmd = state.EncodeEntry(nil, &e)
	if _, err := state.DecodeEntry(cmd); err == nil {
		return cmd, refused
	}
	for i := range e.Items {
		single := e
		single.Items = e.Items[i : i+1]
		if _, err := state.DecodeEntry(state.EncodeEntry(nil, &single)); err != nil {
			refuse(i, errs.E("group.propose", errs.Refused, "malformed operation: "+err.Error(), nil))
		}
	}
	return state.EncodeEntry(nil, &e), refused
}

// checkCommandVersion keeps a command, if there is one, out of the log until the group has
// committed its version. An older replica would stop at it.
func checkCommandVersion(op state.Internal, committed func() meta.ClusterVersion) error {
	need := state.Describe(op).MinVersion
	if need <= meta.ClusterV1 || need <= committed() {
		return nil
	}
	return errOldCluster(reflect.TypeOf(op).Elem().Name()+" needs", need)
}

// addsData reports whether an item is refused when space is low. Log records never
// are: the mount has reported success for them. Withholding credit ends them.
func addsData(it *state.Item) bool {
	return state.Describe(it.Internal).AddsData || meta.Describe(it.Op).AddsData
}

// executed reports whether an item may be a retry, which must get its recorded reply.
func (h *host) executed(it *state.Item) bool {
	recorded, err := read(h.view, func(v kv.View) (bool, error) { return state.HasReply(v, it.Session, it.ID) })
	return recorded || err != nil
}

// limitCredit withholds the right to write locally while space is low, so that
// the mount sends each write and the application sees ENOSPC.
func (h *host) limitCredit(stream core.StreamID, f *meta.Credited) {
	if h.group.OutOfSpace() {
		f.Unlimited, f.Bytes, f.Files = false, 0, 0
	} else if !f.Return {
		h.credited[stream] = true
	}
}

// recallCredit takes back the mounts' credit while space is low.
func (h *host) recallCredit() {
	if h.group.OutOfSpace() {
		for stream := range h.credited {
			h.do(core.Send{Stream: stream, Frame: &meta.Credited{Return: true}})
		}
		clear(h.credited)
	}
}
