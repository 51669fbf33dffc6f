//go:build long

package e2e

import (
	"testing"

	"agentdrive/bench/cluster"
)

func TestMergeAndUndoAgreeWithGit(t *testing.T) {
	cluster.Need(t, "git", "make")
	compareWithGit(t, start(t, 1), 60)
}
