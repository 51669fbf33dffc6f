package oci

import (
	"sync"
	"testing"

	"agentdrive/internal/testing/need"
)

// The tasks of a job start while others end.
func TestSlotsAreClaimedWhileOthersAreFreed(t *testing.T) {
	need.Admin(t)
	var tasks sync.WaitGroup
	for range 4 {
		dir := t.TempDir()
		tasks.Go(func() {
			for i := range 2000 {
				slot, err := claimSlot(dir)
				if err == nil {
					err = freeSlot(slot, dir)
				}
				if err != nil {
					t.Errorf("start %d: %v", i, err)
					return
				}
			}
		})
	}
	tasks.Wait()
}
