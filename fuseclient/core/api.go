package core

import (
	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/rangeset"
	"agentdrive/metaserver/meta"
)

// Time is monotonic nanoseconds since an arbitrary start; it advances while
// the host sleeps (CLOCK_BOOTTIME).
type Time int64

// ReqID identifies a kernel request until it is answered.
type ReqID uint64

// Event is an input from the adapter to the core.
type Event interface{ event() }

// Request is a call from the kernel. Exactly one Answer effect follows for
// each, even after a failure. Op is either an operation of package meta
// (Lookup, GetAttr, SetAttr, Make and so on, but not Write or ReadMap), passed
// as a pointer, or an operation of this package (ReadFile, WriteFile, SeekFile,
// Flush, Fsync, SyncAll, SyncLog, LostPages, GuardMapping, LoneNames, Quiesce, Shutdown), passed as a value.
type Request struct {
	ID ReqID
	Op any
}

// ReadFile reads file content. Answer: *FilePlan.
type ReadFile struct {
	Ino    meta.Ino
	Off    uint64
	Len    uint32
	Direct bool // the read bypasses the kernel's page cache
	Fresh  bool // the last plan named a deleted block: fetch the extent map again
	// BeforeWrite asks for the write lease first, because the plan's Attr will be a WriteFile's Base.
	BeforeWrite bool
}

// WriteFile writes file content. The core takes ownership of Data, unless it is Borrowed. Answer:
// *meta.AttrResult, whose Off is where the data was written. A buffered write
// is answered at once if the buffer has space. A write with Sync, or one that
// the server executes, is answered when it is durable. If the inode's
// attributes are not cached, the answer has Nlink 0 and only Ino and the file
// type are meaningful.
type WriteFile struct {
	Cred     meta.Cred
	Ino      meta.Ino
	Off      uint64
	Data     []byte
	Append   bool // write atomically at the current end of the file
	Sync     bool // O_SYNC: answer when durable
	KillPriv bool // clear setuid and setgid
	// Writeback marks dirty pages of a memory mapping (FUSE_WRITE_CACHE). They
	// are written at Off, and Append is ignored.
	Writeback bool
	// Borrowed says that Data is valid only until the answer, so the core copies what it keeps.
	Borrowed bool
	// Following is how many more bytes the same system call will append, at most.
	Following uint64
	// Base, unless it is nil, makes the write fail with errs.Exist if the file has changed since a plan had these
	// attributes. Before meta.ClusterV7, such a write fails with errs.Unsupported unless it can be buffered.
	Base *meta.Attr
	// Only, unless it is nil, selects the ranges of Data that are written: at most meta.MaxExtents, with meta.MaxInline
	// bytes in all. The servers write them in one step.
	Only []rangeset.Range
}

// Flush is sent for close(2). It does not wait for buffered data to be
// published. Answer: *meta.EmptyResult, or the file's pending write error,
// which is reported once.
type Flush struct{ Ino meta.Ino }

// Fsync publishes the file's buffered data and is answered when that is
// durable.
type Fsync struct{ Ino meta.Ino }

// SyncAll publishes everything buffered by this mount.
type SyncAll struct{}

// Shutdown publishes all buffered data and closes the session. Answer:
// *meta.EmptyResult, or the first error if data was lost. Later requests fail
// with errs.Expired. Shutdown waits for the servers while data is unpublished.
// If it is cancelled, it is answered at once and continues in the background.
type Shutdown struct{}

// Cancel reports that the caller no longer waits for a request. The core
// answers with errs.Interrupted if the request has not been sent, is a read, or
// the stream is down (in which case the server may still execute it). A
// mutation that was sent on a live stream is answered with its outcome when
// that arrives.
type Cancel struct{ ID ReqID }

// Forget reports that the kernel dropped N references to an inode. References
// come from entry results (Lookup, Make, Link, and ReadDir with Plus): each
// entry counts as one from the moment of its Answer. The adapter sends Forget
// itself for entries that it does not deliver to the kernel.
type Forget struct {
	Ino meta.Ino
	N   uint64
}

// OpenFile reports a new open handle, so that the core knows whether a write
// error can still be reported to an application. It has no answer.
type OpenFile struct{ Ino meta.Ino }

// CloseFile reports that a handle counted by OpenFile was closed.
type CloseFile struct{ Ino meta.Ino }

// ReadFinished reports that the kernel has the data of a plan with Answer.ReportRead, or that
// the read has failed. It only shortens a time slice.
type ReadFinished struct{ Ino meta.Ino }

func (ReadFinished) event() {}

// StreamUp says that a stream to the presumed leader is open.
type StreamUp struct{ Stream uint64 }

// StreamDown reports that the stream ended or could not be opened. Frames sent
// on it may be lost.
type StreamDown struct {
	Stream uint64
	Err    error
}

// FrameIn is a frame received on a stream.
type FrameIn struct {
	Stream uint64
	Frame  meta.Frame
}

// BlockStored answers PutBlock when the write quorum is durable.
type BlockStored struct {
	Token uint64
	ID    chunk.BlockID // replaces PutBlock.ID, unless it is zero
	PG    uint32
	Epoch uint64
	Acked []chunk.ServerID
	// Missing lists the replicas that have no durable copy yet.
	Missing []chunk.ServerID
}

// BlockLate reports that a replica listed in BlockStored.Missing now has a
// durable copy.
type BlockLate struct {
	Token  uint64
	Server chunk.ServerID
}

// BlockFailed answers PutBlock after a permanent error (no space, refused). The
// adapter keeps retrying as long as chunk servers are only unreachable.
type BlockFailed struct {
	Token uint64
	Err   error
}

// Tick advances the time when there is no other event; see Timer.
type Tick struct{}

// Invalidated answers Invalidate: the kernel no longer caches any of its items.
type Invalidated struct{ Token uint64 }

// ClusterVersion reports the version that the cluster has committed. Until then the
// core uses only the operations of meta.ClusterV1.
type ClusterVersion struct{ Version meta.ClusterVersion }

func (ClusterVersion) event() {}

func (Request) event()     {}
func (Invalidated) event() {}
func (Cancel) event()      {}
func (Forget) event()      {}
func (OpenFile) event()    {}
func (CloseFile) event()   {}
func (StreamUp) event()    {}
func (StreamDown) event()  {}
func (FrameIn) event()     {}
func (BlockStored) event() {}
func (BlockLate) event()   {}
func (BlockFailed) event() {}
func (Tick) event()        {}

// Effect is an action that the core asks the adapter to perform. Effects are
// carried out in order, and none may block the next Step.
type Effect interface{ effect() }

// Connect asks the adapter to find the leader and open a stream with this
// number. Hint, if set, comes from a NotLeader frame. Any older stream is
// abandoned. Answer: StreamUp or StreamDown.
type Connect struct {
	Stream uint64
	Hint   string // address
	After  Time   // earliest time to connect (back-off); 0 means at once
}

// Send sends a frame on a stream. Frames of a stream arrive in order or not at
// all. Before it sends a mutation (a meta.OpFrame whose operation is not a
// read), the adapter saves it in storage that outlives the process, and keeps
// it until OpGone. For is the request that the operation carries out, or 0.
type Send struct {
	Stream uint64
	Frame  meta.Frame
	For    ReqID
}

// Disconnect abandons a stream.
type Disconnect struct{ Stream uint64 }

// PutBlock stores a block under a fresh id on a write quorum. Data is
// read-only until BlockStored or BlockFailed.
type PutBlock struct {
	Token uint64
	ID    chunk.BlockID
	Owner chunk.Owner
	Data  []byte
}

// Prefetch names ranges of blocks that are likely to be read soon. The adapter may
// load them into its cache; there is no answer.
type Prefetch struct{ Pieces []Piece }

func (Prefetch) effect() {}

// Answer completes a Request. Exactly one of Result and Err is set.
type Answer struct {
	ID     ReqID
	Result any // a meta result or *FilePlan
	Err    error
	Cache  Cache   // kernel cache timeouts; after a Lookup with errs.NotExist, Entry is the negative entry's
	Lives  []Cache // timeouts for each entry of a *meta.DirResult with Plus; nil means all zero
	// Local is set for a namespace change that was executed locally and reaches
	// the servers through the log.
	Local bool
	// ReportRead asks for a ReadFinished event. Result is a *FilePlan then.
	ReportRead bool
	// Stale lists inodes that the operation has changed, perhaps without the
	// kernel's knowledge. The adapter invalidates their attributes before it
	// writes the reply (rule C11).
	Stale []meta.Ino
	// Contended is set with the attributes of a directory or file that many mounts change. For a directory, see GetAccess.
	Contended bool
}

// Cache holds the timeouts for which the kernel may cache an answer, in
// nanoseconds from now. Zero disables caching (rule C3).
type Cache struct {
	Entry Time // for the directory entry, positive or negative
	Attr  Time // for the attributes
}

// Invalidate removes items from the kernel's caches. The adapter first writes
// every reply whose Answer preceded this effect, and then notifies the kernel
// (rules C4, C5). It does so outside the core's lock and may run several
// invalidations at a time. Answer: Invalidated, even if the kernel returned an
// error.
type Invalidate struct {
	Token uint64
	Items []Inval
}

// Inval is one item to invalidate: an inode, a directory entry, or all entries.
// Exactly one of the three forms is set.
type Inval struct {
	Ino      meta.Ino // the inode's attributes and, unless Attr is set, its pages
	Attr     bool
	Off, Len uint64 // byte range of the pages; Len 0 means to the end
	// Drain forbids the adapter to postpone pages that an open request has locked. Invalidated then means that
	// the writeback of every page has been answered. A recall must not set it, because a write may wait for the Ack.
	Drain bool

	Dir  meta.Ino // the entry Name in directory Dir
	Name string
	Gone meta.Ino // with Name: the deleted inode that had this name, or 0

	Epoch bool // all entries of the mount (FUSE_NOTIFY_INC_EPOCH)
}

// Timer asks for a Tick at or soon after At; a later Timer replaces it.
type Timer struct{ At Time }

// Notice is a message for operators. It is logged and shown by status.
type Notice struct {
	State State
	Err   *errs.Error // the reason, if State is not ready
	Text  string
}

// State is the state of the session as shown to operators.
type State string

// The states.
const (
	StateConnecting State = "connecting" // no stream; operations wait
	StateReady      State = "ready"
	StateEnded      State = "ended" // session lost or closed
)

func (Connect) effect()    {}
func (Send) effect()       {}
func (Disconnect) effect() {}
func (PutBlock) effect()   {}
func (Answer) effect()     {}

// Logged reports a local operation and its log sequence number, exactly as it
// will be sent. It precedes the operation's Answer. The adapter saves both in
// storage that outlives the process before it replies to the kernel.
type Logged struct {
	Seq    uint64
	Record meta.LogRecord // shared with the core: read only
}

// LogGone reports that the records up to Seq can be discarded: they are durable
// at the servers, or were lost with their session.
type LogGone struct{ Seq uint64 }

// OpGone reports that the mutation sent with this id can be discarded: its
// outcome is known, or was lost with its session. It follows the Answer that
// delivers the outcome.
type OpGone struct{ ID meta.OpID }

// HandedOver reports the time from receiving a recall to acknowledging it, for
// statistics.
type HandedOver struct{ Took Time }

func (Timer) effect()      {}
func (Logged) effect()     {}
func (LogGone) effect()    {}
func (OpGone) effect()     {}
func (HandedOver) effect() {}
func (Invalidate) effect() {}
func (Notice) effect()     {}

// FilePlan tells the adapter how to assemble the bytes of a read. The pieces
// are in ascending order without gaps, and their total is the length to return
// (short at the end of the file). The adapter must not modify their Data.
type FilePlan struct {
	Attr   meta.Attr // includes the effect of buffered writes
	Off    uint64    // of the first piece in the file
	Pieces []Piece
	// Keep allows the kernel to keep the pages cached. If it is false, the
	// adapter invalidates their range once the reply is written, and holds back
	// other reads of the inode until then (rule C6).
	Keep bool
	// Cached is set if the plan comes from a cached extent map, whose blocks
	// compaction may have replaced. If a block is missing, the adapter plans
	// again with ReadFile.Fresh.
	Cached bool
}

// Piece is one part of a read: buffered or inline Data, a range of a block, or
// zeros if neither is set.
type Piece struct {
	Len      uint32
	Data     []byte
	Block    *meta.BlockRef
	BlockOff uint32
}

// DefaultMaxNodes is the default of Config.MaxNodes.
const DefaultMaxNodes = 1 << 18

// Config configures a client. Zero values select the defaults.
type Config struct {
	Group      uint32 // Raft group of the drive
	Open       meta.Open
	MaxDirty   int  // bytes buffered before writes wait; default 256 MiB
	BlockSize  int  // bytes of a full block; default chunk.MaxBlock
	Inline     int  // longest range sent inline when a caller waits for it; default meta.MaxInline
	MaxPuts    int  // block uploads in flight; default 16
	DirtyAge   Time // age at which buffered data is published; default 0.5 s
	RenewEvery Time // default 5 s
	RetryAfter Time // first reconnect back-off; default 50 ms, doubles to 250 ms
	// RenewTogether renews at the same moments as other clients with this clock, so that they share
	// a packet and the leader's confirmation.
	RenewTogether bool
	// Strict disables write leases, so that changes are answered only when they
	// are durable. Otherwise ("ordered" mode) a crash may lose the most recent
	// changes (P2).
	Strict   bool
	IncEpoch bool // the kernel has FUSE_NOTIFY_INC_EPOCH (Linux 6.16)
	NoLeases bool // request no leases: every operation goes to the servers
	MaxNodes int  // limit on cached inodes, least recently used released first; default DefaultMaxNodes
	// MissEarns is how many entries each cache miss lets the client prefetch; default 32.
	MissEarns int
	// PromptCloses is how many small files in each DirtyAge are published when they are closed.
	// As many again are published before they are removed or emptied.
	PromptCloses int
	// Journal enables the effects from which the adapter builds Inherit.
	Journal bool
	// WriteLog enables AppendWriteLog.
	WriteLog bool
	// Tunnel says that the link to the servers may be slow. The adapter then reports TunnelWindow and StreamProgress.
	Tunnel bool
	// NoMapPrefetch fetches the data of a small file only when that file is read.
	NoMapPrefetch bool
	// Break names one rule to violate, so that tests can prove that they detect
	// the violation: C2-attr-in-create, C3-long, C4-no-inval, C5-no-entry,
	// C7-flush-first, C8-append-offset, C9-wait-for-log, C14-no-report, D4-no-self-recall,
	// ack-before-flush, log-reorder, keep-after-recall.
	Break string
	// NewBlockID makes random block ids; injected because a core has no
	// randomness of its own. Required.
	NewBlockID func() chunk.BlockID

	// Copier copies borrowed writes into the buffer; by default they go to the heap.
	Copier Copier
	// SharedFiles may be nil. Its answers are an input of the core, like events.
	SharedFiles SharedFiles
}

// Copier provides the memory of buffered writes.
type Copier interface {
	// Copy returns a copy of data, which is written at off of a file, within one block. With
	// Config.Journal, a Buffered effect reports the copy, and the core uses it no longer than
	// Placed says. The only other effect that refers to its memory is PutBlock.
	Copy(file, off uint64, data []byte) []byte
}
