package volumes

import (
	"sync"

	"agentdrive/internal/daemon/keeper"
)

const heldVolume = "volume" // in OpenOptions.Keeper

// keptVolume is the copy of a volume's record that the next daemon starts from.
//
// A daemon of release da1075a would ignore a write log, buffered discards and an overlay.
// Once there are any, the record is kept inside an array, which it cannot read.
type keptVolume struct {
	scope *keeper.Scope

	mu      sync.Mutex // guards the fields below
	volume  Volume
	wrapped bool
}

// load returns the record that a previous daemon has left, or nil.
func (k *keptVolume) load() (*Volume, error) {
	if array, err := keeper.Load[[1]Volume](k.scope, heldVolume); err == nil && array != nil {
		k.wrapped = true
		return &array[0], nil
	}
	return keeper.Load[Volume](k.scope, heldVolume)
}

func (k *keptVolume) save(v Volume) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.volume = v
	if k.wrapped {
		return keeper.Save(k.scope, heldVolume, [1]Volume{v})
	}
	return keeper.Save(k.scope, heldVolume, v)
}

// ExcludeOlderDaemons keeps a daemon of release da1075a from taking over the disk.
func (d *Disk) ExcludeOlderDaemons() {
	k := d.kept
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.wrapped {
		k.wrapped = true
		k.scope.UpgradeKeeper()
		_ = keeper.Save(k.scope, heldVolume, [1]Volume{k.volume}) // it has been encoded before
	}
}
