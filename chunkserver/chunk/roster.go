package chunk

import "slices"

// Roster lists the sessions of a metadata group at one point of its log. It voids the grants
// of those that have ended. An outdated one is still true, since a session never comes back.
type Roster struct {
	Live []uint64 // ascending
	Next uint64   // sessions that open later have at least this id
	// Until is when the last grant issued so far expires, in Unix seconds. Later grants are
	// exempt, because a group that has gone back to an older state reuses ids.
	Until int64
}

// Voids reports whether the session of a grant has ended.
func (r *Roster) Voids(g *Grant) bool {
	_, live := slices.BinarySearch(r.Live, g.Owner.Session)
	return !live && g.Owner.Session < r.Next && g.Expires <= r.Until
}
