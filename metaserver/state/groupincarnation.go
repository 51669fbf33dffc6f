package state

import (
	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// A recovery begins a new incarnation of a group. Chunk servers keep the position with the
// highest epoch, so they know the latest incarnation, and tell the leaders of earlier ones.

// acceptedBits are the low bits of an epoch, which count the accepted rollbacks. The others
// are the incarnation: 0, or from meta.ClusterV4 the time of a recovery in Unix milliseconds.
const acceptedBits = 20

func accepted(epoch uint64) uint64         { return epoch & (1<<acceptedBits - 1) }
func groupIncarnation(epoch uint64) uint64 { return epoch >> acceptedBits }

// SupersededBy reports whether p is of a later incarnation.
func (x SetRollback) SupersededBy(p chunk.Position) bool {
	return groupIncarnation(p.Epoch) > groupIncarnation(x.Epoch)
}

// Supersedes reports whether p is of an earlier incarnation.
func (x SetRollback) Supersedes(p chunk.Position) bool {
	return groupIncarnation(p.Epoch) < groupIncarnation(x.Epoch)
}

// Reincarnated begins an incarnation that is later than that of witnessed. It goes by the
// time too, in Unix nanoseconds, because the survivor may have missed an earlier recovery.
func (x SetRollback) Reincarnated(witnessed chunk.Position, now int64) SetRollback {
	next := max(groupIncarnation(x.Epoch)+1, groupIncarnation(witnessed.Epoch)+1, uint64(max(now/1e6, 0)))
	x.Epoch = next<<acceptedBits | accepted(x.Epoch)
	return x
}

// Accepting gives up the term histories that chunk servers have seen so far.
func (x SetRollback) Accepting(witnessed chunk.Position) SetRollback {
	count := max(accepted(x.Epoch), accepted(x.Witnessed.Epoch), accepted(witnessed.Epoch)) + 1
	return SetRollback{Epoch: groupIncarnation(x.Epoch)<<acceptedBits | count}
}

// RevokeAll ends all sessions of a drive group and refuses all earlier tokens, because the group
// may have missed revocations. It is applied before a leader has loaded the sessions.
//
// From meta.ClusterV5, a session with an open write log stays until a leader has replayed that log.
type RevokeAll struct{}

// revokedExpiry replaces the expiry of such a session's token. The leader then finds the session
// among the Outlived ones, and its client cannot resume it.
const revokedExpiry = 1

// Wire codes nothing.
func (*RevokeAll) Wire(*wire.Coder) {}

// keyRevokedAll has the time of the last RevokeAll in Unix nanoseconds. It is restored with
// the revocations of drives, none of which has the id 0.
func keyRevokedAll() []byte { return key64(spaceRevoked, 0) }

func (*RevokeAll) apply(m *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	sessions, err := Sessions(tx)
	if err != nil {
		return nil, err
	}
	for _, s := range sessions {
		log, err := WriteLogOf(tx, s.Drive, s.ID)
		if err != nil {
			return nil, err
		}
		if log.IsOpenForMount() && m.version >= meta.GateRecoveredLogs {
			s.Token.Expires = revokedExpiry
			store(tx, keySession(s.ID), &s)
		} else if err := m.closeSession(tx, st, s.ID); err != nil {
			return nil, err
		}
	}
	last, err := loadCounter(tx, keyRevokedAll())
	if err == nil {
		storeCounter(tx, keyRevokedAll(), max(last, uint64(st.Now)))
	}
	return nil, err
}

// checkRevokedAll is for tokens that have a time of issue. NextSerial covers serial numbers.
func checkRevokedAll(v kv.View, d meta.DriveID, t *meta.TokenFacts) error {
	until, err := revokedAllUntil(v, d)
	if err == nil && t.Issued > meta.MaxSerial && uint64(t.Issued) <= until {
		return errRecovered
	}
	return err
}

var errRecovered = errs.E("session.token", errs.Refused, "the token is from before the cluster was recovered", nil).
	WithHint("mount again, with the cluster key or a new token")

// skipLostIDs is the part of Recovered that needs meta.ClusterV4.
func (m *Machine) skipLostIDs(tx kv.Tx, now int64) error {
	if m.Group != 0 { // tokens name snapshots by a number of 40 bits
		last, err := loadCounter(tx, keyLastSnapshot())
		if err == nil {
			storeCounter(tx, keyLastSnapshot(), max(last+1<<24, uint64(max(now, 0)/1e7)))
		}
		return err
	}
	if err := skipCounter(tx, keyRecordRevision(), now); err != nil {
		return err
	}
	revision, err := loadCounter(tx, keyRecordRevision())
	if err == nil { // whoever watches records lists them again
		storeCounter(tx, keyRecordForgot(), revision)
	}
	return err
}
