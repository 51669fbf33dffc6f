// Package walindex has what a mount must know about SQLite's locks, and about the index of its
// write-ahead log, the -shm file. See https://sqlite.org/walformat.html.
package walindex

import "encoding/binary"

// A connection locks some of these bytes of the index during a transaction, a checkpoint or a recovery.
const FirstLock, LastLock = 120, 127

// SharedByte is the first of the bytes of the database that every connection holds shared. A connection
// that holds them exclusively uses the index without locking it.
const SharedByte = 1<<30 + 2

// IsMainLock reports whether a lock that starts at this offset is one of SQLite's on a database, in any journal mode.
func IsMainLock(start uint64) bool { return start >= SharedByte-2 && start <= SharedByte }

// Sizes of the headers.
const (
	HeaderSize    = 136
	logHeaderSize = 32
	copySize      = 48 // the index begins with two copies of the same fields
)

// Reset returns a header that makes every connection discard the index, and its own cache of pages.
//
// Zeros make SQLite rebuild the index from the log. But an empty log always gives the same header. An idle
// connection that saw it before a checkpoint emptied the log again would keep its stale pages. So an
// empty log gets a valid header with random salts.
func Reset(logSize uint64, random [8]byte) []byte {
	header := make([]byte, HeaderSize)
	if logSize > logHeaderSize {
		return header
	}
	const version, isInitAt, saltsAt, checksumAt = 3007000, 12, 32, 40
	order := binary.NativeEndian
	order.PutUint32(header, version)
	header[isInitAt] = 1
	copy(header[saltsAt:], random[:])
	var first, second uint32
	for at := 0; at < checksumAt; at += 8 {
		first += order.Uint32(header[at:]) + second
		second += order.Uint32(header[at+4:]) + first
	}
	order.PutUint32(header[checksumAt:], first)
	order.PutUint32(header[checksumAt+4:], second)
	copy(header[copySize:], header[:copySize])
	return header
}
