package guest

import (
	"context"
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// The image's command waits for the drives of its sandbox.
func TestWorkWaitsForMounts(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root mounts")
	}
	dir := t.TempDir()
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if err := awaitMounts(ended, []string{"/proc", dir}); !errors.Is(err, context.Canceled) {
		t.Errorf("without a mount: %v", err)
	}
	there := make(chan error, 1)
	go func() { there <- awaitMounts(t.Context(), []string{"/proc", dir}) }()
	if err := unix.Mount("test", dir, "tmpfs", 0, ""); errors.Is(err, os.ErrPermission) {
		t.Skipf("not permitted to mount: %v", err)
	} else if err != nil {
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
