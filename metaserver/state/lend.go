package state

import (
	"cmp"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// admits reports whether the holder of this secret may use the session.
func (x *Session) admits(epoch uint64, nonce [16]byte) bool {
	return x.Epoch == epoch && x.Nonce == nonce && x.Token.Expires != revokedExpiry
}

// errCannotShare does not say which condition has failed, so it tells nothing about another tenant's sessions.
var errCannotShare = errs.E("session.op", errs.Unsupported, "the source is not an open session of a related drive", nil)

// lendSource returns the tree.Space.Source of an operation on target, and records that the
// blocks of that drive may outlive it. It returns nil unless op is a Clone with a source session.
func (m *Machine) lendSource(tx kv.Tx, target *DriveState, op meta.Op) (*tree.Space, error) {
	from := meta.SourceSessionOf(op)
	if from == nil {
		return nil, nil
	}
	var reader Session
	open, err := load(tx, keySession(from.Session), &reader)
	if err != nil || !open || !reader.admits(from.Epoch, from.Nonce) || m.version < meta.GateCloneAcrossForks {
		return nil, cmp.Or[error](err, errCannotShare)
	}
	var source sessionDrive
	if err := source.load(tx, reader.Drive); err != nil {
		return nil, err
	}
	theirs, theirsErr := familyOf(tx, source.Layer)
	ours, oursErr := familyOf(tx, target.Layer)
	if err := cmp.Or(theirsErr, oursErr); err != nil || theirs != ours || source.Dropped {
		return nil, cmp.Or[error](err, errCannotShare)
	}
	if subtree := reader.Subtree(); subtree != 0 {
		if err := source.checkWithin(tx, subtree, &meta.ReadMap{Ino: op.(*meta.Clone).Source}); err != nil {
			return nil, err
		}
	}
	return new(m.space(&source.DriveState)), layers.Lend(tx, source.Layer)
}
