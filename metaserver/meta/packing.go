package meta

import "time"

// CallSetPacking takes a PackingCall and returns Empty. It goes to the leader of the group,
// and needs ClusterV3.
const CallSetPacking = "SetPacking"

// DefaultPackAfter is how long a small file stays in the metadata after its last change.
const DefaultPackAfter = 24 * time.Hour

// PackingCall sets the age at which a drive's small files are packed into blocks.
type PackingCall struct {
	Group uint32
	Drive DriveID
	After time.Duration // 0 = never
}
