package oci

import (
	"os"
	"sync"
	"testing"
)

// The tasks of a job start while others end.
func TestSlotsAreClaimedWhileOthersAreFreed(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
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
