//go:build long

package e2e

import "testing"

func TestMergeAndUndoAgreeWithGit(t *testing.T) {
	fit(t, "git", "make")
	compareWithGit(t, start(t, 1), 60)
}
