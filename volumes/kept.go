package volumes

import (
	"sync"

	"agentdrive/internal/daemon/keeper"
)

const heldVolume = "volume" // in OpenOptions.Keeper

// keptVolume is the copy of a volume's record that the next daemon starts from.
type keptVolume struct {
	scope *keeper.Scope

	mu         sync.Mutex // guards the fields below
	volume     Volume
	hasBuffers bool // see keeper.VolumeBuffers
}

// load returns the record that a previous daemon has left, or nil.
func (k *keptVolume) load() (v *Volume, err error) {
	v, k.hasBuffers, err = loadVolume(k.scope)
	return v, err
}

func (k *keptVolume) save(v Volume) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.volume = v
	return saveVolume(k.scope, v, k.hasBuffers)
}

// ExcludeOlderDaemons keeps a daemon without keeper.VolumeBuffers from taking over the disk.
func (d *Disk) ExcludeOlderDaemons() {
	k := d.kept
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.hasBuffers {
		k.hasBuffers = true
		k.scope.UpgradeKeeper()
		k.scope.Require(keeper.VolumeBuffers)
		_ = saveVolume(k.scope, k.volume, true) // it has been encoded before
	}
}
