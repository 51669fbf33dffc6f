package kernel

import "agentdrive/metaserver/meta"

// SnapshotBackend is a Backend that may serve a snapshot.
type SnapshotBackend interface {
	// IsSnapshot reports that no file ever changes. The answer is constant.
	IsSnapshot() bool
}

func isSnapshot(b Backend) bool {
	s, ok := b.(SnapshotBackend)
	return ok && s.IsSnapshot()
}

// forBackend returns c with the settings that a snapshot overrides.
func (c Config) forBackend(b Backend) Config {
	if isSnapshot(b) {
		c.Mode = meta.ReadOnly
	}
	return c
}
