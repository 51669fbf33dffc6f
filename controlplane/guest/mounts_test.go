package guest

import (
	"context"
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/internal/testing/need"
)

// The image's command waits for the drives of its sandbox.
func TestWorkWaitsForMounts(t *testing.T) {
	need.Admin(t)
	dir := t.TempDir()
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if err := awaitMounts(ended, []string{"/proc", dir}); !errors.Is(err, context.Canceled) {
		t.Errorf("without a mount: %v", err)
	}
	there := make(chan error, 1)
	go func() { there <- awaitMounts(t.Context(), []string{"/proc", dir}) }()
	if err := unix.Mount("test", dir, "tmpfs", 0, ""); err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	}()
	if err := <-there; err != nil {
		t.Error(err)
	}
}
