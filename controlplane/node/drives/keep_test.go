package drives_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"agentdrive/controlplane/node/drives"
	"agentdrive/fuseclient/mounter"
)

func (d *daemon) Ensure(ctx context.Context, r mounter.Request) (bool, error) {
	d.mu.Lock()
	existed, before := d.mounts[r.Sandbox+r.At].Mount == r.Mount, d.beforeEnsure
	d.mu.Unlock()
	if before != nil {
		before(r)
	}
	return existed, d.Mount(ctx, r)
}

func (d *daemon) PID() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.died == nil {
		return 0
	}
	return d.starts
}

func mountTwo(h *host) *drives.Drives {
	d := h.drives()
	for _, at := range []string{"/mnt/x", "/mnt/y"} {
		if err := d.Mount(h.t.Context(), "a", mount("demo", "/", at)); err != nil {
			h.t.Fatal(err)
		}
	}
	return d
}

// The second mount starts a new daemon, which does not have the first.
func TestDaemonDiesDuringRestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t)
		d := mountTwo(h)
		crash := sync.OnceFunc(func() { h.daemon.end(false) })
		h.daemon.beforeEnsure = func(r mounter.Request) {
			if r.At == "/mnt/y" {
				crash()
			}
		}
		h.run(d)
		synctest.Wait()
		if all := h.daemon.all(); !slices.Equal(all, []string{"a/mnt/x", "a/mnt/y"}) {
			t.Errorf("mounted: %v", all)
		}
	})
}

func TestTakeoverIsNotReportedAsLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t)
		h.run(mountTwo(h))
		synctest.Wait()
		h.daemon.mu.Lock()
		close(h.daemon.died)
		h.daemon.died, h.daemon.order = make(chan struct{}), nil
		h.daemon.starts++
		h.daemon.mu.Unlock()
		synctest.Wait()
		if len(h.daemon.order) != 2 || len(h.events) != 0 {
			t.Errorf("checked %v, with %d events", h.daemon.order, len(h.events))
		}
	})
}
