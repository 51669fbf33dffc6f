//go:build linux

package membercmd

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func TestRotationNoticesAMovedDrive(t *testing.T) {
	before := []meta.DriveInfo{{ID: 1, Group: 1}, {ID: 2, Group: 2}}
	if err := checkUnmoved(before, []meta.DriveInfo{{ID: 2, Group: 2}, {ID: 3, Group: 1}}); err != nil {
		t.Errorf("a deleted and a new drive: %v", err)
	}
	if err := checkUnmoved(before, []meta.DriveInfo{{ID: 1, Group: 1}, {ID: 2, Group: 1}}); !errs.Is(err, errs.Busy) {
		t.Errorf("a moved drive: %v", err)
	}
}
