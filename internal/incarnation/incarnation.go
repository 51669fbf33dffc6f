// Package incarnation identifies a cluster incarnation: one life of a cluster, from the first write of its metadata.
//
// The cluster ID comes from the configuration, so metadata servers that start on
// empty directories form a new cluster with the same ID. The incarnation ID is drawn at
// random and committed once, and every server keeps it in its data directory.
//
// A recovery keeps the cluster incarnation, and begins a new group incarnation (state.SetRollback).
// chunk.Health.Incarnation is unrelated to both: it changes whenever a chunk store is opened.
package incarnation

import (
	"crypto/rand"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"agentdrive/internal/atomicfile"
	"agentdrive/internal/errs"
)

// ID is the time at which a cluster was formed, in Unix milliseconds, followed by 8 random bytes.
// The zero ID stands for a cluster or server that has none yet.
type ID [16]byte

// New draws the ID of a cluster that is formed now.
func New(now time.Time) (id ID) {
	binary.BigEndian.PutUint64(id[:8], uint64(now.UnixMilli()))
	rand.Read(id[8:]) // never fails
	id[8] |= 0x80     // Tag is never 0
	return id
}

// IsZero reports whether id is the zero ID.
func (id ID) IsZero() bool { return id == ID{} }

// Conflicts reports whether both IDs are known and differ.
func (id ID) Conflicts(other ID) bool { return !id.IsZero() && !other.IsZero() && id != other }

// Tag is the random half of the ID.
func (id ID) Tag() uint64 { return binary.BigEndian.Uint64(id[8:]) }

// Time is when the ID was drawn. It is used in messages only.
func (id ID) Time() time.Time { return time.UnixMilli(int64(binary.BigEndian.Uint64(id[:8]))).UTC() }

// String returns the ID in hex.
func (id ID) String() string { return hex.EncodeToString(id[:]) }

// Describe names the cluster for an operator.
func (id ID) Describe() string {
	if id.IsZero() {
		return "a cluster without an incarnation ID"
	}
	return "the cluster formed at " + id.Time().Format(time.RFC3339)
}

// MarshalText implements encoding.TextMarshaler.
func (id ID) MarshalText() ([]byte, error) { return []byte(id.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (id *ID) UnmarshalText(text []byte) error {
	b, err := hex.DecodeString(string(text))
	if err != nil || len(b) != len(id) {
		return fmt.Errorf("%.40q is not an incarnation ID of 32 hex digits", text)
	}
	copy(id[:], b)
	return nil
}

// HintEmptyMetadata is the remedy when the metadata is newer than a server's data.
const HintEmptyMetadata = "the metadata servers have probably started on empty directories: stop them, " +
	"mount their disks or correct --data, and start all servers again; " +
	`keep this server's directory, and see "Wrong directories" in docs/operations/cluster.md`

// Mismatch explains why a server of the incarnation own cannot join a cluster.
func Mismatch(server string, own, cluster ID) error {
	hint := HintEmptyMetadata
	if !cluster.IsZero() && cluster.Time().Before(own.Time()) {
		hint = "this directory was probably used while the real disks were not mounted: " +
			"start the server on its original directory, or on an empty one"
	}
	text := fmt.Sprintf("%s belongs to %s, but the metadata is that of %s", server, own.Describe(), cluster.Describe())
	return errs.E("", errs.Mismatch, text, nil).WithHint(hint)
}

const fileName = "FORMATION"

// Load reads the ID of a server's data directory. It is zero if there is none.
func Load(dir string) (id ID, err error) {
	name := filepath.Join(dir, fileName)
	b, err := os.ReadFile(name)
	if errors.Is(err, fs.ErrNotExist) {
		return id, nil
	} else if err != nil {
		return id, errs.E("", errs.IO, "", err)
	}
	if err := id.UnmarshalText([]byte(strings.TrimSpace(string(b)))); err != nil {
		return id, errs.E("", errs.Corrupt, name, err).WithHint("copy the file from another server of this cluster")
	}
	return id, nil
}

// Store writes the ID of a server's data directory.
func Store(dir string, id ID) error {
	return atomicfile.Write(filepath.Join(dir, fileName), []byte(id.String()+"\n"))
}
