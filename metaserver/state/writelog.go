package state

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
	"agentdrive/replication/writelog"
)

// WriteLog is the record of a session that has used a write log. It stays until the session
// is swept. While the log of a volume is open, its drive has no other session. While that of a
// mount is open, its session cannot end.
//
// As an operation it advances that record.
type WriteLog struct {
	Drive   meta.DriveID
	Session meta.SessionID
	Epoch   uint64
	ID      chunk.LogID
	Ino     meta.Ino // the file of a volume; 0 in the log of a mount
	writelog.Descriptor
}

// NewWriteLog returns the record of a session's log before its first use.
func NewWriteLog(s *Session) WriteLog {
	// A rolled-back group uses session numbers again, but not their secrets.
	sum := sha256.Sum256(s.Nonce[:])
	return WriteLog{Drive: s.Drive, Session: s.ID, Epoch: s.Epoch, ID: chunk.LogID(sum[:])}
}

// Owner returns the owner of the log's blocks.
func (x *WriteLog) Owner(group uint32) chunk.Owner {
	return chunk.Owner{Group: group, Drive: uint64(x.Drive), Session: uint64(x.Session), Epoch: x.Epoch}
}

// Wire codes the fields in order.
func (x *WriteLog) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	wire.Uint(c, &x.Session)
	c.U64(&x.Epoch)
	c.Fixed(x.ID[:])
	wire.Uint(c, &x.Ino)
	wire.Uint(c, &x.Folded)
	wire.List(c, &x.Members, wire.Uint[chunk.ServerID])
}

// ReplayWriteLog changes a file for the open log of an ended session. Result: that of Op.
// errs.Stale: there is no such log.
type ReplayWriteLog struct {
	Drive   meta.DriveID
	Session meta.SessionID
	Op      meta.Op // a Write or a Fallocate; nil closes the log
}

// Wire codes the fields in order.
func (x *ReplayWriteLog) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	wire.Uint(c, &x.Session)
	hasOp := x.Op != nil
	c.Bool(&hasOp)
	if hasOp {
		meta.WireOp(c, &x.Op)
	}
}

func keyWriteLogs(d meta.DriveID) []byte { return key64(spaceWriteLog, uint64(d)) }

func keyWriteLog(d meta.DriveID, s meta.SessionID) []byte {
	return binary.BigEndian.AppendUint64(keyWriteLogs(d), uint64(s))
}

// WriteLogState is a WriteLog with the state of its session.
type WriteLogState struct {
	WriteLog
	Ended bool
}

// NeedsRecovery reports whether only a replay can close the log.
func (x *WriteLogState) NeedsRecovery() bool { return x.Ended && x.IsOpen() }

// WriteLogs lists the group's logs, open or closed.
func WriteLogs(v kv.View) ([]WriteLogState, error) { return writeLogsBelow(v, prefix(spaceWriteLog)) }

// WriteLogOf returns the log of a session, or a zero one.
func WriteLogOf(v kv.View, d meta.DriveID, s meta.SessionID) (log WriteLog, err error) {
	_, err = load(v, keyWriteLog(d, s), &log)
	return log, err
}

// IsOpenForMount reports whether the log may have synced records that the state lacks.
func (x *WriteLog) IsOpenForMount() bool { return x.IsOpen() && x.Ino == 0 }

// OpenWriteLog returns the open log of a volume's drive, or a zero one.
func OpenWriteLog(v kv.View, d meta.DriveID) (WriteLogState, error) {
	logs, err := writeLogsBelow(v, keyWriteLogs(d))
	if i := slices.IndexFunc(logs, func(l WriteLogState) bool { return l.IsOpen() && l.Ino != 0 }); i >= 0 {
		return logs[i], err
	}
	return WriteLogState{}, err
}

func writeLogsBelow(v kv.View, pre []byte) (logs []WriteLogState, err error) {
	err = scanRecords(v, pre, func(l *WriteLog) bool {
		logs = append(logs, WriteLogState{WriteLog: *l})
		return true
	})
	for i := 0; i < len(logs) && err == nil; i++ {
		var live bool
		_, live, err = v.Get(keySession(logs[i].Session))
		logs[i].Ended = !live
	}
	return logs, err
}

func (x *WriteLog) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	s, err := FindSession(tx, x.Session)
	if err != nil {
		return nil, err
	}
	key, log := keyWriteLog(s.Drive, s.ID), NewWriteLog(&s)
	if _, err := load(tx, key, &log); err != nil {
		return nil, err
	}
	if x.IsOpen() && x.Ino != 0 && x.Folded > log.Folded {
		sessions, err := sessionsOf(tx, s.Drive)
		if err != nil {
			return nil, err
		}
		if len(sessions) > 1 {
			return nil, errs.E("writelog.open", errs.Busy, "the volume's drive has another session", nil)
		}
		log.Ino = x.Ino
	}
	log.Advance(x.Descriptor)
	store(tx, key, &log)
	return nil, nil
}

// checkNoWriteLog refuses a new session on a drive whose file may lack flushed writes.
func checkNoWriteLog(v kv.View, d meta.DriveID) error {
	log, err := OpenWriteLog(v, d)
	if err == nil && log.IsOpen() {
		return errs.E("session.open", errs.Busy, "the write log of the volume is in use", nil).
			WithHint("detach the volume, and try again")
	}
	return err
}

func (x *ReplayWriteLog) apply(m *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	log, err := OpenWriteLog(tx, x.Drive)
	if err != nil {
		return nil, err
	}
	if !log.NeedsRecovery() || log.Session != x.Session {
		return nil, errs.E("writelog.replay", errs.Stale, "the write log needs no recovery", nil)
	}
	if x.Op == nil {
		log.Members = nil
		store(tx, keyWriteLog(log.Drive, log.Session), &log.WriteLog)
		return nil, nil
	}
	d, err := LoadDrive(tx, x.Drive)
	if err != nil {
		return nil, err
	}
	return applyAcknowledged(tx, st, m.space(&d), x.Op)
}

// checkNoHolder keeps a delayed rollback from changing a volume that has been attached since.
func checkNoHolder(v kv.View, d meta.DriveID, name string) error {
	if !meta.IsHiddenDrive(name) {
		return nil
	}
	sessions, err := Sessions(v)
	if slices.ContainsFunc(sessions, func(s Session) bool { return s.Drive == d }) {
		return errs.E("", errs.Busy, "the volume is attached", nil)
	}
	return err
}
