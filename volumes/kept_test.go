package volumes

import (
	"testing"

	"agentdrive/internal/daemon/keeper"
)

func TestOlderDaemonCannotTakeOverAWriteLog(t *testing.T) {
	f := newFixture(t)
	scope := new(keeper.Link).Scope("volume")
	t.Cleanup(func() { scope.Drop("") })
	d := f.open(OpenOptions{Holder: "a", Keeper: scope})
	_, err := keeper.Load[Volume](scope, heldVolume) // as release da1075a does
	f.check(err)
	f.awaitLog(d)
	if _, err := keeper.Load[Volume](scope, heldVolume); err == nil {
		t.Error("an older daemon would continue")
	}
	if !scope.Has("requires/volume-buffers") {
		t.Error("the saved state does not list its feature")
	}
	if v, err := (&keptVolume{scope: scope}).load(); err != nil || v.UID != d.Volume().UID {
		t.Errorf("the next daemon finds %v, %v", v, err)
	}
}
