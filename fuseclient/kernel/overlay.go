package kernel

import (
	"slices"
	"time"

	"agentdrive/fuseclient/core"
)

// overlayfs keeps references to the entries of its layers. It answers ESTALE from
// then on if an epoch ends one, and EIO if one is invalidated by name. So once it
// uses this mount, names get no lifetimes, and nothing is left to invalidate.

// noteOverlay follows a RENAME_WHITEOUT, which overlayfs tries while it is being mounted.
func (c *conn) noteOverlay() {
	end := time.Now().Add(longestLife)
	if c.namesEnd.CompareAndSwap(nil, &end) {
		c.saved.put(savedKey{kind: savedOverlay}, 0)
	}
}

// expireNames takes names and epochs out of an order if the mount has an overlay, and
// waits until the last lifetime is over instead.
func (c *conn) expireNames(items []core.Inval) []core.Inval {
	end := c.namesEnd.Load()
	isName := func(it core.Inval) bool { return it.Epoch || it.Ino == 0 }
	if end == nil || !slices.ContainsFunc(items, isName) {
		return items
	}
	select {
	case <-time.After(time.Until(*end)):
	case <-c.gone:
	}
	return slices.DeleteFunc(slices.Clone(items), isName)
}
