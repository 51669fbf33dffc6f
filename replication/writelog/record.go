// Package writelog is the protocol core of the write log of a volume or mount, which makes a flush
// durable with one append on the chunk servers instead of a Raft commit. It has no clock,
// goroutine or I/O. volumes/DESIGN.md describes the protocol.
//
// This package is not a supported API.
package writelog

import (
	"encoding/binary"
	"fmt"

	"agentdrive/internal/errs"
)

// A record is a version byte followed by changes. Each has
//
//	kind, u8 | offset, u64 big endian | length, u64 | the data of a write
//
// The block that holds the record has its checksums.
const (
	recordVersion = 1
	kindWrite     = 1
	kindDiscard   = 2
	changeHeader  = 17
)

// Change is a write of Len bytes or, without Data, a discard.
type Change struct {
	Off, Len uint64
	Data     []byte
}

// EmptyRecord returns the content of a marker.
func EmptyRecord() []byte { return []byte{recordVersion} }

func appendChange(record []byte, c Change) []byte {
	if len(record) == 0 {
		record = append(record, recordVersion)
	}
	kind := byte(kindWrite)
	if c.Data == nil {
		kind = kindDiscard
	}
	record = binary.BigEndian.AppendUint64(append(record, kind), c.Off)
	record = binary.BigEndian.AppendUint64(record, c.Len)
	return append(record, c.Data...)
}

// Decode returns the changes of a record, which share its memory.
func Decode(record []byte) (changes []Change, err error) {
	const op = "writelog.decode"
	if len(record) == 0 || record[0] != recordVersion {
		return nil, errs.E(op, errs.Corrupt, "unknown version of a record", nil)
	}
	for rest := record[1:]; len(rest) > 0; {
		if len(rest) < changeHeader {
			return nil, errs.E(op, errs.Corrupt, "truncated record", nil)
		}
		kind, c := rest[0], Change{Off: binary.BigEndian.Uint64(rest[1:]), Len: binary.BigEndian.Uint64(rest[9:])}
		rest = rest[changeHeader:]
		if kind == kindWrite && c.Len <= uint64(len(rest)) {
			c.Data, rest = rest[:c.Len], rest[c.Len:]
		}
		if c.Data == nil && kind != kindDiscard || c.Off+c.Len < c.Off {
			return nil, errs.E(op, errs.Corrupt, fmt.Sprintf("change of kind %d with %d bytes at %d", kind, c.Len, c.Off), nil)
		}
		changes = append(changes, c)
	}
	return changes, nil
}
