//go:build linux

package kernel

import (
	"encoding/binary"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

// This file has the saved state that is shaped for daemons up to release 0.6, which do not read
// the list of required features. New state gets a kind of its own and a keeper.Feature.

// databaseRecord is how release 0.6 saves an open database. It has the kind savedHolds, and
// a daemon of an earlier release refuses it as malformed.
type databaseRecord struct {
	Key      [3]uint64
	Database core.Database
}

func databaseKey(index meta.Ino) savedKey { return savedKey{savedHolds, [3]uint64{0, uint64(index)}} }

// isDatabase tells the key of a database from that of the Holds.
func (k savedKey) isDatabase() bool {
	index := meta.Ino(k.words[1])
	return index != 0 && k == databaseKey(index)
}

func encodeDatabase(d core.Database) []byte {
	data, _ := binary.Append(nil, binary.NativeEndian, databaseRecord{databaseKey(d.Index).words, d}) // it has a fixed size
	return data
}

func decodeDatabase(data []byte) (*core.Database, error) {
	var r databaseRecord
	_, err := binary.Decode(data, binary.NativeEndian, &r)
	return &r.Database, err
}
