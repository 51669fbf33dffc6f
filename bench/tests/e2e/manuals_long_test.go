//go:build long

package e2e

import "testing"

func TestManualsOfReleases(t *testing.T) {
	for release := range manuals {
		t.Run(release, func(t *testing.T) { followManual(t, release) })
	}
}
