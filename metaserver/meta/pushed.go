package meta

import "agentdrive/internal/wire"

// MaxPushedPerCall bounds the records of a PushedCall, which becomes one Raft entry.
const MaxPushedPerCall = 200

// PushedPath records what the pushes of a fork have done to the object of one path.
type PushedPath struct {
	Path string // as in ObjectChange; a folder marker has a final slash
	// Done is the last write that is known to have happened.
	Done PushedWrite `json:",omitzero"`
	// Planned is recorded just before a write is sent. After an interruption, the object shows whether the write has happened.
	Planned PushedWrite `json:",omitzero"`
	// Mirrored is the snapshot of the last write before the mirror's refresh, until an update has brought that write.
	Mirrored string `json:",omitempty"`

	// The servers set these two.
	Push     int64 `json:",omitempty"` // PushedCall.Push
	Recorded int64 `json:",omitempty"` // Unix nanoseconds
}

// Wire codes the fields in order.
func (x *PushedPath) Wire(c *wire.Coder) {
	c.String(&x.Path)
	x.Done.Wire(c)
	x.Planned.Wire(c)
	c.String(&x.Mirrored)
	c.I64(&x.Push)
	c.I64(&x.Recorded)
}

// Snapshots returns the names of the snapshots that the record needs. Some may be empty.
func (x *PushedPath) Snapshots() []string {
	return []string{x.Done.Snapshot, x.Planned.Snapshot, x.Mirrored}
}

// PushedWrite is the upload or the deletion of an object. The zero value is no write.
type PushedWrite struct {
	Snapshot string // of the fork, which has the path as it was pushed
	Base     string `json:",omitempty"` // the ETag of the path in the fork's base at that time
	Deleted  bool   `json:",omitempty"`
	Mark     string `json:",omitempty"` // the metadata that identifies the upload and its content
	// ETag and Version are from the store's reply to the upload.
	ETag, Version string `json:",omitempty"`
}

// Wire codes the fields in order.
func (x *PushedWrite) Wire(c *wire.Coder) {
	c.String(&x.Snapshot)
	c.String(&x.Base)
	c.Bool(&x.Deleted)
	c.String(&x.Mark)
	c.String(&x.ETag)
	c.String(&x.Version)
}

// PushedCall replaces records of a fork, and deletes those without a write. errs.Busy: a later push has written one of them.
type PushedCall struct {
	Group uint32
	Drive DriveID
	Push  int64 // the time of the push's snapshot
	Paths []PushedPath
}

// PushedReply has the next records of a fork, by path. It is empty at the end.
type PushedReply struct{ Paths []PushedPath }
