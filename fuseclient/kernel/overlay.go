//go:build linux

package kernel

import (
	"slices"
	"time"

	"agentdrive/fuseclient/core"
)

// overlayfs keeps references to the entries of its layers. If an epoch
// invalidates one of them it returns ESTALE from then on, and EIO if one is
// invalidated by name. So once overlayfs uses this mount, entries get no cache
// timeout and never need an invalidation.

// noteOverlay is called for a RENAME_WHITEOUT, which overlayfs tries while it
// is being mounted.
func (c *conn) noteOverlay() {
	end := time.Now().Add(maxCacheTimeout)
	if c.entriesExpireAt.CompareAndSwap(nil, &end) {
		c.saved.put(savedKey{kind: savedOverlay}, 0)
	}
}

// waitOutEntries removes entries and epochs from an invalidation if overlayfs
// uses the mount, and waits for the last entry timeout to expire instead.
func (c *conn) waitOutEntries(items []core.Inval) []core.Inval {
	end := c.entriesExpireAt.Load()
	isName := func(it core.Inval) bool { return it.Epoch || it.Ino == 0 }
	if end == nil || !slices.ContainsFunc(items, isName) {
		return items
	}
	select {
	case <-time.After(time.Until(*end)):
	case <-c.ended:
	}
	return slices.DeleteFunc(slices.Clone(items), isName)
}
