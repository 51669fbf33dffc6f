package keeper

import (
	"fmt"
	"slices"
	"strings"

	"agentdrive/internal/errs"
)

// Feature is something in a daemon's saved state that the next daemon must not ignore.
// Daemons up to release 0.6 do not read the list of features. The packages that save
// such state exclude those daemons in their compat.go.
type Feature string

// The features that this program supports. A released name never changes.
const (
	DatabaseLeases Feature = "database-leases" // a mount shares a SQLite database with other mounts
	SharedPages    Feature = "shared-pages"    // a content mount serves the pages of large files
	VolumeBuffers  Feature = "volume-buffers"  // a volume has a write log, buffered discards or an overlay
)

var supported = []Feature{DatabaseLeases, SharedPages, VolumeBuffers}

// requiredPrefix starts the names of a scope's items that list its features.
const requiredPrefix = "requires/"

// Require makes a daemon that lacks a feature refuse to take over, until the scope is dropped. Call
// Require before saving the feature's state, and after UpgradeKeeper if the keeper may lack the feature.
func (s *Scope) Require(f Feature) {
	if name := requiredPrefix + string(f); !s.Has(name) {
		_ = Save(s, name, true) // a bool can be encoded
	}
}

// checkFeatures fails if the items require a feature that this program lacks.
func checkFeatures(items map[string]item) error {
	for path := range items {
		_, name, _ := strings.Cut(path, "/")
		if f, ok := strings.CutPrefix(name, requiredPrefix); ok && !slices.Contains(supported, Feature(f)) {
			return errs.E("", errs.Version, fmt.Sprintf("the previous daemon uses the feature %q, which this program lacks", f), nil).
				WithHint("use a newer program, or stop the daemon and start it again")
		}
	}
	return nil
}
