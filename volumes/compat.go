package volumes

import "agentdrive/internal/daemon/keeper"

// This file has the saved state that is shaped for daemons up to release 0.6, which do not read
// the list of required features.

// wrappedVolume is the record of a volume that needs keeper.VolumeBuffers. A daemon of
// release 0.2 would ignore that state, and cannot read an array.
type wrappedVolume [1]Volume

// loadVolume returns the record that a previous daemon has left, or nil.
func loadVolume(scope *keeper.Scope) (v *Volume, hasBuffers bool, err error) {
	if wrapped, err := keeper.Load[wrappedVolume](scope, heldVolume); err == nil && wrapped != nil {
		return &wrapped[0], true, nil
	}
	v, err = keeper.Load[Volume](scope, heldVolume)
	return v, false, err
}

func saveVolume(scope *keeper.Scope, v Volume, hasBuffers bool) error {
	if hasBuffers {
		return keeper.Save(scope, heldVolume, wrappedVolume{v})
	}
	return keeper.Save(scope, heldVolume, v)
}
