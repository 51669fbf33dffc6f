package tree

import (
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// checkCondition takes the inode that is written or loses its name, or nil.
func checkCondition(want meta.Condition, n *node) error {
	if want.Ino != 0 && (n == nil || meta.IfUnchanged(n.Attr) != want) {
		return fail("tree.condition", errs.Exist, "inode %d has changed, or no longer has the name", want.Ino)
	}
	return nil
}
