package state

import (
	"cmp"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// ConfineBlocks records that all chunk servers serve a chunk.Slice. From then on the group proves
// only slices, and subtree sessions that open later may put only their own blocks into files.
type ConfineBlocks struct{}

// Wire codes nothing.
func (*ConfineBlocks) Wire(*wire.Coder) {}

// keyConfined holds the index of the first ConfineBlocks.
func keyConfined() []byte { return append(prefix(spaceCounter), "confined"...) }

// BlocksConfined reports whether the group has applied ConfineBlocks.
func BlocksConfined(v kv.View) (bool, error) {
	index, err := loadCounter(v, keyConfined())
	return index != 0, err
}

func (*ConfineBlocks) apply(m *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	if m.version < meta.GateConfinement {
		return nil, errs.E("", errs.Invalid, "confining blocks needs cluster version 3", nil)
	}
	confined, err := BlocksConfined(tx)
	if err == nil && !confined {
		storeCounter(tx, keyConfined(), st.Index)
	}
	return nil, err
}

// confinedWriter returns the tree.Space.Writer for an operation of a session. Sessions
// from before ConfineBlocks are exempt: they may be between two writes that share a
// block, and the first did not record its writer.
func confinedWriter(v kv.View, s *Session, op meta.Op) (meta.SessionID, error) {
	if s.Subtree() == 0 || op.Kind() != meta.KindWrite {
		return 0, nil
	}
	confined, confinedErr := BlocksConfined(v)
	exempt, err := predatesConfinement(v, s)
	if err := cmp.Or(confinedErr, err); err != nil || !confined || exempt {
		return 0, err
	}
	return s.ID, nil
}

// predatesConfinement goes by the session's id, unless its drive has moved, which no such session does.
func predatesConfinement(v kv.View, s *Session) (bool, error) {
	index, err := loadCounter(v, keyConfined())
	if err != nil || uint64(s.ID)>>sessionPosBits > index {
		return false, err
	}
	r, err := ResidenceOf(v, s.Drive)
	return r.Move == 0, err
}
