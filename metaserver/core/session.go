package core

import (
	"cmp"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// session is the leader's view of one mount: its stored record, and the per-session state
// of the components.
type session struct {
	state.Session
	drive    *drive
	stream   *stream // nil while the client is disconnected
	activeAt Time    // of its last operation or log record
	deadline Time    // the session expires unless it is renewed before

	// untrusted says that the client may be modified: its token has meta.LabelUntrusted, or
	// its last stream lacked the cluster key.
	untrusted   bool
	keepsProofs bool // of its last stream

	refusedForReaders refusal

	closing     bool      // a CloseSession has been queued
	replaying   bool      // that has been refused, because of its write log
	ended       bool      // that has been applied
	lateStreams []*stream // tried to resume the session while it was closing

	// leasesKnown is false for a session from an earlier term until it has reclaimed its
	// leases from this leader, or the previous leader has reported them. It stays true across reconnections.
	leasesKnown bool
	// locksUnknown is true for a session from an earlier term that takes no leases, until it has
	// reclaimed its locks. Only lock requests wait for such a session, and leasesKnown is true from the start.
	locksUnknown bool
	// inheritedIn is the term at whose start the leader found the session in the state, or 0.
	inheritedIn uint64
	// reclaimed is false from the start of a term, and from each Resume, until the client
	// has sent its last Reclaim frame. Until then its pins are incomplete, and it is sent
	// no grants and no recalls.
	reclaimed bool
	// grantBlocks counts the renames in flight that move a directory out of the session's
	// subtree. The session gets no leases meanwhile.
	grantBlocks int
	// groups are the locality groups from which the session may number new inodes, ascending.
	groups []state.GroupRun

	claims    sessionClaims
	leases    sessionLeases
	recalls   sessionRecalls
	log       sessionLog
	ops       sessionOps
	pins      sessionPins
	credit    sessionCredit
	dirCredit dirCredit
	overdraft overdraft
	creditDue Time              // when its recalled credit is overdue, or 0
	lockCalls int               // see holdsTooManyLocks
	overQuota map[latchKey]Time // when each operation was first refused; see quotaRetrier

	appending []meta.Ino // see meta.LongAppend
}

func newSession(record state.Session, d *drive, deadline Time) *session {
	return &session{
		Session: record, drive: d, deadline: deadline, leasesKnown: true, untrusted: record.Token.Untrusted(),
		leases:    sessionLeases{inodes: map[meta.Ino]*leasedInode{}},
		recalls:   sessionRecalls{revoking: map[meta.Ino]int{}},
		log:       sessionLog{received: record.LastLogSeq},
		ops:       sessionOps{inFlight: map[meta.OpID]bool{}, executed: map[meta.OpID]bool{}},
		pins:      newSessionPins(),
		overQuota: map[latchKey]Time{},
	}
}

// mayWriteLocally reports whether the session may hold write leases. An append-only
// session may not: only the servers know which data already exists.
// The bearer of an untrusted label may not either, unless its log and its claims can be checked.
func (se *session) mayWriteLocally() bool {
	return se.Mode == meta.ReadWrite && (!se.Token.Untrusted() || se.keepsProofs && se.drive.checksLogs())
}

// endOfLog returns the last record that may have used a lease, which the client says is seq.
func (se *session) endOfLog(seq uint64) uint64 {
	if se.untrusted && !se.drive.breaks.earlyAck {
		return se.log.received
	}
	return seq
}

// usesTimeSlices reports whether the client shares busy leases by time slices (rule S9).
func (se *session) usesTimeSlices() bool { return se.stream != nil && se.stream.timeSlices != nil }

// sharesDirectories reports whether it also does so with the leases of directories.
func (se *session) sharesDirectories() bool {
	return se.usesTimeSlices() && se.stream.timeSlices.Directories
}

func (se *session) takesAccessLeases() bool { return se.stream != nil && se.stream.accessLeases }

// confined reports whether the session is restricted to a subtree. The state enforces that
// when it reads or applies an operation. In addition, the core lets such a session cause
// no recall and no wait for an inode until the state has confirmed that the inode is inside.
func (se *session) confined() bool { return se.Subtree() != 0 }

// mayCreateInode reports whether the session may give a new inode this number. For a
// trusted session of a whole drive, only the state checks it.
func (se *session) mayCreateInode(ino meta.Ino) bool {
	return !se.confined() && !se.untrusted || se.ownsNumber(ino)
}

// ownsNumber reports whether an inode's number is in a locality group of the session.
func (se *session) ownsNumber(ino meta.Ino) bool {
	group := uint64(ino) >> meta.SlotBits
	i, _ := slices.BinarySearchFunc(se.groups, group, func(r state.GroupRun, g uint64) int {
		return cmp.Compare(r.Last, g)
	})
	return i < len(se.groups) && se.groups[i].First <= group
}

// addGroups records locality groups of the session. They may arrive in any order, because
// those read from the state can follow newly allocated ones.
func (se *session) addGroups(runs ...state.GroupRun) {
	all := append(se.groups, runs...)
	slices.SortFunc(all, func(a, b state.GroupRun) int { return cmp.Compare(a.First, b.First) })
	se.groups = all[:0]
	for _, r := range all {
		if n := len(se.groups); n > 0 && r.First <= se.groups[n-1].Last+1 {
			se.groups[n-1].Last = max(se.groups[n-1].Last, r.Last)
			continue
		}
		se.groups = append(se.groups, r)
	}
}

// blockGrant returns the session's rights on chunk servers. The adapter signs it.
func (se *session) blockGrant() chunk.Grant {
	g := chunk.Grant{
		Owner:  chunk.Owner{Drive: uint64(se.Drive), Session: uint64(se.ID), Epoch: se.Epoch},
		Root:   uint64(se.Subtree()),
		Rights: chunk.RightRead,
	}
	if se.Mode != meta.ReadOnly {
		g.Rights |= chunk.RightWrite
	}
	if se.Token.Untrusted() {
		g.Rights |= chunk.ContentIDsOnly
	}
	return g
}

// sessionList is a list of sessions by ascending id, for deterministic iteration.
type sessionList []*session

func (l *sessionList) insert(se *session) {
	i, _ := slices.BinarySearchFunc(*l, se.ID, func(x *session, id meta.SessionID) int {
		return cmp.Compare(x.ID, id)
	})
	*l = slices.Insert(*l, i, se)
}

func (l *sessionList) remove(se *session) {
	if i := slices.Index(*l, se); i >= 0 {
		*l = slices.Delete(*l, i, i+1)
	}
}
