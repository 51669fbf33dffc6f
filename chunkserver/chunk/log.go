package chunk

import (
	"encoding/binary"
	"fmt"
	"math"

	"agentdrive/internal/errs"
)

// LogID names the write logs of one session. Their records are blocks whose ids are the
// LogID followed by a LogPosition, so that a store lists them in order.
type LogID [8]byte

// LogPosition has the number of a log in its upper half, and that of a record in its
// lower half. Record 0 has no changes: a metadata server stores it to start the log.
type LogPosition uint64

// LogSeal is the position of the block that ends all logs of a session. It sorts after
// their records, so a sweep deletes it last.
const LogSeal LogPosition = math.MaxUint64

// Record returns the number of the record within its log.
func (p LogPosition) Record() uint32 { return uint32(p) }

// NextLog returns the start of the log after p's.
func (p LogPosition) NextLog() LogPosition { return (p>>32 + 1) << 32 }

// IsMarker reports whether p is the start of a log, or the seal.
func (p LogPosition) IsMarker() bool { return p.Record() == 0 || p == LogSeal }

// String renders the position as LOG.RECORD.
func (p LogPosition) String() string { return fmt.Sprintf("%d.%d", uint64(p)>>32, p.Record()) }

// Block returns the id of the record at p.
func (l LogID) Block(p LogPosition) (id BlockID) {
	binary.BigEndian.PutUint64(id[copy(id[:], l[:]):], uint64(p))
	return id
}

// InLog is the inverse of LogID.Block.
func (id BlockID) InLog() (LogID, LogPosition) {
	return LogID(id[:]), LogPosition(binary.BigEndian.Uint64(id[len(LogID{}):]))
}

// CheckAppend returns errs.Stale unless a store may take the record at p. A record needs
// its predecessor, so a store that was emptied or put back from a copy acknowledges nothing.
func CheckAppend(p LogPosition, sealed, hasPrevious bool) error {
	switch {
	case sealed && p != LogSeal:
		return errs.E("chunk.append", errs.Stale, "the write log is sealed", nil)
	case !hasPrevious && !p.IsMarker():
		return errs.E("chunk.append", errs.Stale, fmt.Sprintf("record %v of the write log is missing", p-1), nil)
	}
	return nil
}
