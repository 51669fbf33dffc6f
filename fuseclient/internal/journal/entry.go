package journal

import (
	"encoding/binary"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/daemon/shmstore"
	"agentdrive/internal/errs"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
)

// Version is that of the entries. A daemon takes over only a journal of its own version.
const Version = 1

const (
	kindSession shmstore.Kind = iota + 1
	kindDurable
	kindRecord
	kindWrite
	kindPlaced
	kindOp
	kindAnswer
	kindLocks
	kindDir
	kindFailures
	// These need meta.ClusterV6: older daemons refuse a journal that has them.
	kindBuffer        // has a shmstore.Memory
	kindWriteInBuffer // a write whose data is in a buffer
)

// entry is one record of the store. Wire shows which fields each kind uses.
type entry struct {
	kind shmstore.Kind

	id      uint64 // of a write: its order in the journal; of a placed: the last write's
	seq     uint64 // in the log
	unique  uint64 // the kernel's request
	ino     meta.Ino
	inos    []meta.Ino
	count   uint64
	session meta.Resume
	record  meta.LogRecord
	write   core.BufferedWrite
	frame   meta.OpFrame
	opKind  meta.OpKind
	outcome meta.Outcome
	locks   []meta.FileLock

	buffer     uint64 // its number
	at, length uint32 // in the buffer
}

// Wire codes the fields of the entry's kind, without the data of a write.
func (e *entry) Wire(c *wire.Coder) {
	wire.Uint(c, &e.kind)
	switch e.kind {
	case kindSession:
		e.session.Wire(c)
	case kindDurable:
		c.U64(&e.seq)
	case kindRecord:
		c.U64(&e.seq)
		wire.List(c, &e.inos, wire.Uint[meta.Ino])
		e.record.Wire(c)
	case kindBuffer:
		c.U64(&e.buffer)
	case kindWriteInBuffer:
		c.U64(&e.buffer)
		wire.Uint(c, &e.at)
		wire.Uint(c, &e.length)
		fallthrough
	case kindWrite:
		c.U64(&e.id)
		wire.Uint(c, &e.write.Ino)
		c.U64(&e.write.Number)
		c.U64(&e.write.Off)
		e.write.Cred.Wire(c)
		c.Bool(&e.write.KillPriv)
		c.Bool(&e.write.Aside)
	case kindPlaced:
		wire.Uint(c, &e.ino)
		c.U64(&e.id)
		c.U64(&e.seq)
	case kindOp:
		c.U64(&e.unique)
		e.frame.Wire(c)
	case kindAnswer:
		c.U64(&e.unique)
		wire.Uint(c, &e.opKind)
		e.outcome.Wire(c)
	case kindLocks:
		wire.Uint(c, &e.ino)
		wire.List(c, &e.locks, func(c *wire.Coder, l *meta.FileLock) { l.Wire(c) })
	case kindDir:
		wire.Uint(c, &e.ino)
	case kindFailures:
		c.U64(&e.count)
		wire.List(c, &e.inos, wire.Uint[meta.Ino])
	default:
		c.Fail("unknown journal entry %d", e.kind)
	}
}

// encode appends the entry with its length in front. The data of a write follows it.
// The version is the oldest that fits, so an older daemon refuses only operations that it lacks.
func (e *entry) encode(dst []byte) []byte {
	version := max(meta.FrameVersionOf(e.record.Op), meta.FrameVersionOf(e.frame.Op))
	dst = wire.Marshal(append(dst, 0, 0, 0, 0), version, e)
	binary.LittleEndian.PutUint32(dst, uint32(len(dst)-4))
	return dst
}

// decode returns an entry that refers to b.
func decode(b []byte) (*entry, error) {
	if len(b) < 4 || uint64(binary.LittleEndian.Uint32(b)) > uint64(len(b)-4) {
		return nil, errs.E("journal", errs.Corrupt, "truncated entry", nil)
	}
	e, end := new(entry), 4+binary.LittleEndian.Uint32(b)
	e.write.Data = b[end:]
	return e, wire.Unmarshal(b[4:end], meta.MaxFrameVersion, e)
}
