package state

import (
	"cmp"
	"fmt"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// CheckTokenName returns errs.Invalid if name is not that of a token's drive, but of a snapshot
// or a relative. Other names pass unless exact is set, because releases let a mount with a token use any name.
func CheckTokenName(v kv.View, id meta.DriveID, name string, exact bool) error {
	own, err := LoadDrive(v, id)
	if err != nil || own.Name == name {
		return err
	}
	if _, _, isSnapshot := meta.SplitSnapshot(name); !isSnapshot && !exact {
		drives, err := GroupDrives(v)
		i := slices.IndexFunc(drives, func(d DriveState) bool { return d.Name == name })
		if err != nil || i < 0 {
			return err
		}
		ownRoot, ownErr := familyOf(v, own.Layer)
		root, err := familyOf(v, drives[i].Layer)
		if err := cmp.Or(ownErr, err); err != nil || root != ownRoot {
			return err
		}
	}
	return errs.E("", errs.Invalid, fmt.Sprintf("the token is for %q, not for %.130q", own.Name, name), nil).
		WithHint("each drive, fork and snapshot needs its own token from `agentdrive token create`")
}
