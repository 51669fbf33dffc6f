package drivecmd

import (
	"strings"
	"testing"

	"agentdrive/metaserver/meta"
)

func TestConflictHintOffersGitignore(t *testing.T) {
	for _, onlyIgnored := range []bool{false, true} {
		hint := conflictHint(meta.MergeReply{OnlyIgnored: onlyIgnored}, true, "choose a side")
		if strings.Contains(hint, "--gitignore") != onlyIgnored || !strings.HasSuffix(hint, "choose a side") {
			t.Errorf("only ignored files: %v; hint: %s", onlyIgnored, hint)
		}
	}
}
