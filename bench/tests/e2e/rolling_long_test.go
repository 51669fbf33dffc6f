//go:build long

package e2e

import (
	"testing"

	"agentdrive/bench/cluster"
)

func TestRollingUpgradeFromOlderReleases(t *testing.T) {
	cluster.Need(t, "git")
	for _, commit := range releases[:len(releases)-1] {
		t.Run(commit, func(t *testing.T) { upgradeFrom(t, commit) })
	}
}
