package mountd_test

import (
	"path/filepath"
	"testing"

	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/errs"
)

func TestUmountFromAnotherDataDirectory(t *testing.T) {
	f := setup(t)
	f.mustStart(t)
	other := mountd.Registry(filepath.Join(t.TempDir(), "missing"))
	if _, err := other.Umount(t.Context(), f.dir, mountd.Plain); !errs.Is(err, errs.NotExist) {
		t.Fatalf("a live mount must not be unmounted without its daemon: %v", err)
	}
	if out, err := other.Locate(filepath.Join(f.dir, "sub")).Umount(t.Context(), f.dir, mountd.Plain); err != nil || out.Dead {
		t.Fatalf("%+v, %v", out, err)
	}
	if _, err := other.Locate(f.dir).Umount(t.Context(), f.dir, mountd.Plain); !errs.Is(err, errs.NotExist) {
		t.Errorf("second unmount: %v", err)
	}
}
