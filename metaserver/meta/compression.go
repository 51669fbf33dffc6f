package meta

import (
	"cmp"
	"time"
)

// Values of MapReply.CompressAfter.
const (
	DefaultCompressAfter               = 30 * time.Second
	MaxCompressAfter                   = 24 * time.Hour // ages count from a chunk server's start at most
	NeverCompress        time.Duration = -1
)

// CallHiddenDrives (Empty -> HiddenDrivesReply; leader of group 0) tells chunk servers which blocks to leave plain.
const CallHiddenDrives = "HiddenDrives"

// HiddenDrivesReply lists the drives of volumes and of their templates, and other hidden ones.
type HiddenDrivesReply struct{ IDs []DriveID }

// Compression returns the age at which chunk servers compress a block, or 0 if they must not.
func (m *MapReply) Compression() time.Duration {
	if m.ClusterVersion < GateCompression {
		return 0
	}
	return max(0, cmp.Or(m.CompressAfter, DefaultCompressAfter))
}

// IsValidCompressAfter reports whether an operator may set that age.
func IsValidCompressAfter(age time.Duration) bool {
	return age == NeverCompress || age >= time.Second && age <= MaxCompressAfter
}
