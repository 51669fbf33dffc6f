package state

import (
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// sessionPosBits are the low bits of a session's id, which tell those of one entry apart.
const sessionPosBits = 12

// newSessionID numbers sessions by entry index and position in the entry, so that a group's ids
// never repeat. Sessions keep their ids when their drive moves. So from meta.ClusterV4 each group
// starts at another position, and passes over an id that a session has brought.
func (m *Machine) newSessionID(v kv.View, index uint64) (meta.SessionID, error) {
	const positions = 1 << sessionPosBits
	if m.version < meta.GateDriveMoves {
		return meta.SessionID(index<<sessionPosBits | uint64(m.item)), nil
	}
	first := uint64(m.item) + uint64(max(m.Group, 1)-1)*(positions/meta.MaxGroups)
	for pos := first; pos < first+positions; pos += positions / 4 {
		id := meta.SessionID(index<<sessionPosBits | pos%positions)
		if used, err := hasAny(v, keySession(id), keyClosed(id), parked(keySession(id)), parked(keyClosed(id))); err != nil || !used {
			return id, err
		}
	}
	return 0, errs.E("session.open", errs.Unavailable, "no session id is free in this entry", nil)
}

// FirstSessionAfter returns a lower bound on the ids of the sessions that entries after index open.
func FirstSessionAfter(index uint64) meta.SessionID {
	return meta.SessionID((index + 1) << sessionPosBits)
}
