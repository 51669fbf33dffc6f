// Package core is the leader's protocol logic for one metadata group. It is a
// deterministic state machine without goroutines, clocks or I/O.
//
// An adapter passes events to Server.Step (frames from clients, results of proposals,
// reads and leadership confirmations, and the time), and carries out the returned effects
// in order. The core decides what is proposed to Raft and when a reply is sent: for a
// mutation after it has been applied, and for a read or renewal after a leadership
// confirmation that began after it arrived (rule S3).
//
// The core also holds the state that is deliberately not replicated: leases with their
// latches and recalls (rules S1, S2, S4 and S7), file locks, pins of inodes (rule S6) and
// the deadlines of sessions (rule S5).
//
// "The state" is the replicated state machine of package state. A session's "log" is the
// sequence of operations that its client executed locally; the Raft log is always called
// so. The rules (S and M) are listed in docs/design/protocol.md.
// DESIGN.md describes the components. To follow a lease recall, read mutations.go and then
// recalls.go.
//
// This package is not a supported API.
package core

import (
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// Time is monotonic nanoseconds since an arbitrary start.
type Time int64

// StreamID identifies a client's stream. A process never reuses one.
type StreamID uint64

// Token pairs an effect with the event that answers it.
type Token uint64

// Event is an input from the adapter.
type Event interface{ event() }

// StreamOpened announces a client's stream.
type StreamOpened struct {
	Stream StreamID
	Peer   string // address, for messages

	RefreshesMaps  bool // see meta.HeaderRefreshesMaps
	ReportsUse     bool // see meta.HeaderReportsUse
	ReportsLocks   bool // see meta.HeaderReportsLocks
	KeepsProofs    bool // see meta.HeaderKeepsProofs
	AccessLeases   bool // see meta.HeaderAccessLeases
	ContendedFiles bool // see meta.HeaderContendedFiles
	BlanketLease   bool // see meta.HeaderBlanketLease
	Keyless        bool // the client has not proved the cluster key, so its session is untrusted

	Drive meta.DriveID // from meta.HeaderDrive, or 0
}

// StreamFrame delivers a frame from a client.
type StreamFrame struct {
	Stream StreamID
	Frame  meta.Frame
}

// StreamClosed reports that a stream broke. Its session keeps all leases, because the
// client's kernel may still be using them.
type StreamClosed struct{ Stream StreamID }

// BecameLeader starts a leader term. The term's first entry has been applied, and the
// sessions, orphans and merges were read from the state after that.
type BecameLeader struct {
	Term     uint64
	Sessions []state.Session
	Orphans  []Orphan
	Merges   []state.Merge
	ProofKey [16]byte // authenticates meta.LeaseProof; secret, and the same for all leaders
}

// VersionCommitted reports the group's cluster version. It comes before the BecameLeader of a later term.
type VersionCommitted struct{ Version meta.ClusterVersion }

// Orphan is an inode without a name.
type Orphan struct {
	Drive    meta.DriveID
	Ino      meta.Ino
	Resolved bool
	Pins     []meta.SessionID // the sessions that pin a resolved orphan, ascending
	Dir      meta.Ino         // the directory of its last name, or 0 if unknown
	Name     string
	Above    []meta.Ino // the roots of the subtrees that contained that name
}

// LostLeadership ends the leader term, or tells a follower who the leader is.
type LostLeadership struct {
	Leader  uint32 // 0 = unknown
	Address string
}

// Confirmed answers Confirm. Without Err, the server was still the leader after the
// request, and everything committed before the request has been applied.
type Confirmed struct {
	Round uint64
	Err   error
}

// Applied answers Propose. With Err, the entry was not appended or its outcome is unknown,
// and the clients send their operations again. Every replica refuses an entry that was
// appended in a later term than the one that proposed it, so its answer no longer matters.
type Applied struct {
	Token    Token
	Outcomes []meta.Outcome
	Err      error
}

// ReadDone answers Read.
type ReadDone struct {
	Token   Token
	Outcome meta.Outcome
}

// SessionRead answers ReadSession, from one view of the state. Groups are the locality
// groups from which the session may number its inodes.
type SessionRead struct {
	Token   Token
	Result  *meta.SessionResult
	Replies []state.Recorded
	Groups  []state.GroupRun
	Err     error
}

// Touched answers ReadTouched. errs.Access and errs.Stale mean that the operation refers
// to an inode outside its session's subtree. Any other Err means that the state could not
// be read; executing the operation will then fail too.
type Touched struct {
	Token Token
	Set   TouchSet
	Err   error
}

// Proven answers Prove, with the place of each inode.
type Proven struct {
	Token  Token
	Places []state.Place
	Err    error
}

// NamesResolved answers ResolveNames, with the inode of each name, or 0.
type NamesResolved struct {
	Token Token
	Inos  []meta.Ino
	Err   error
}

// OrphansFound answers FindOrphans with the unresolved orphans, read after the effect was
// issued.
type OrphansFound struct{ Orphans []Orphan }

// Submit asks for an internal operation on behalf of the adapter or an
// administrator. Answer: Submitted.
type Submit struct {
	Token Token
	Op    state.Internal
	// First, if set, comes directly before Op in the log, under Op's barriers. Its outcome is not reported.
	First state.Internal
	// Only, if set, limits Op's recall of all leases to Names, the attributes of Dirs, and Inos. Write leases are still downgraded.
	Only *TouchSet
}

// SubmitAll is Submit for one or more commands without barriers, which share an entry if they fit.
// Answer: Submitted, with the outcome of the last.
type SubmitAll struct {
	Token Token
	Ops   []state.Internal
}

// HoldProposals keeps new items queued while On, so that the items of several events share a Raft
// entry. The adapter must turn it off before it waits for more events.
type HoldProposals struct{ On bool }

// Tick advances the time when there is no other event; see Timer.
type Tick struct{}

func (SubmitAll) event()        {}
func (HoldProposals) event()    {}
func (StreamOpened) event()     {}
func (StreamFrame) event()      {}
func (StreamClosed) event()     {}
func (BecameLeader) event()     {}
func (LostLeadership) event()   {}
func (Confirmed) event()        {}
func (Applied) event()          {}
func (ReadDone) event()         {}
func (SessionRead) event()      {}
func (Touched) event()          {}
func (Proven) event()           {}
func (OrphansFound) event()     {}
func (Submit) event()           {}
func (NamesResolved) event()    {}
func (VersionCommitted) event() {}
func (Tick) event()             {}

// Effect is an action for the adapter to carry out.
type Effect interface{ effect() }

// Send sends a frame to a client. Frames of a stream arrive in order or the
// stream breaks.
type Send struct {
	Stream StreamID
	Frame  meta.Frame
}

// CloseStream ends a stream after the frames that were sent before.
type CloseStream struct{ Stream StreamID }

// Propose appends an entry to the Raft log; the adapter sets its time. Entries are
// appended in the order of the effects. Answer: Applied, in log order.
type Propose struct {
	Token Token
	Entry *state.Entry
}

// Confirm asks for a leadership confirmation that begins now. Answer: Confirmed.
type Confirm struct{ Round uint64 }

// Read executes a read at the applied state. Answer: ReadDone.
type Read struct {
	Token Token
	Drive meta.DriveID
	Op    meta.Op

	Subtree meta.Ino // the root of the session's subtree, or 0 for the whole drive
}

// ReadTouched finds out what a mutation would change at the applied state.
// Answer: Touched.
type ReadTouched struct {
	Token Token
	state.Intent
}

// TouchSet is what a mutation changes or depends on.
type TouchSet = state.Touched

// ReadSession reads what Resume needs at the applied state. Answer:
// SessionRead.
type ReadSession struct {
	Token   Token
	Session meta.SessionID
	Epoch   uint64
	Nonce   [16]byte
	Drive   meta.DriveID // of the stream, or 0. If it has moved, so has the session
}

// Prove asks the applied state whether the inodes that a session claims are in its
// subtree. Inos ascend, and may number in the hundreds of thousands. Answer: Proven.
type Prove struct {
	Token   Token
	Drive   meta.DriveID
	Subtree meta.Ino
	Inos    []meta.Ino
}

// ResolveNames looks names up at the applied state. Answer: NamesResolved.
type ResolveNames struct {
	Token Token
	Drive meta.DriveID
	Names []state.NameKey
}

// FindOrphans lists unresolved orphans at the applied state. It may stop at
// MaxFoundOrphans for each drive. Answer: OrphansFound.
type FindOrphans struct{}

// Submitted answers Submit.
type Submitted struct {
	Token   Token
	Outcome meta.Outcome
}

// Timer asks for a Tick at or soon after At; a later Timer replaces it.
type Timer struct{ At Time }

// HandedOver reports how long a recall took from sending to completion, for metrics.
type HandedOver struct{ Took Time }

// Notice is a message for the server's log, at level info.
type Notice struct {
	Text    string
	Session meta.SessionID
}

func (Send) effect()         {}
func (CloseStream) effect()  {}
func (Propose) effect()      {}
func (Confirm) effect()      {}
func (Read) effect()         {}
func (ReadTouched) effect()  {}
func (ReadSession) effect()  {}
func (Prove) effect()        {}
func (FindOrphans) effect()  {}
func (Submitted) effect()    {}
func (ResolveNames) effect() {}
func (Timer) effect()        {}
func (HandedOver) effect()   {}
func (Notice) effect()       {}

// Config configures a Server. Zero values select the defaults.
type Config struct {
	TTL         Time // lifetime of a session after a renewal; default 15 s
	MaxInFlight int  // entries proposed and not applied; default 8
	LogBudget   int  // log records in flight that busy sessions share; default 384
	Reclaim     int  // keys for each step of garbage collection; default 512

	// MaxLeases is how many leases a session may hold before the leader recalls the
	// oldest. The default is 2 Mi; clients normally keep far fewer.
	MaxLeases int
	// MaxGroupLeases is how many leases all sessions may hold together before the leader recalls those of
	// quiet sessions. The default is 2 Mi.
	MaxGroupLeases int
	// BlanketAfter is how many leases a drive's only mount takes before it gets the blanket lease. The default is 1,024.
	BlanketAfter int

	// Break disables one rule, for tests that must notice: see Breaks. It is empty in
	// production.
	Break string
}
