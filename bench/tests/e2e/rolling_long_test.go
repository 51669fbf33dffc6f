//go:build long

package e2e

import "testing"

func TestRollingUpgradeFromOlderReleases(t *testing.T) {
	fit(t, "git")
	for _, commit := range releases[:len(releases)-1] {
		t.Run(commit, func(t *testing.T) { upgradeFrom(t, commit) })
	}
}
