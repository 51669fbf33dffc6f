package fusemount

import (
	"strings"

	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
)

// Find returns the device number of the FUSE mount on dir.
func Find(dir string) (string, error) {
	e, ok, err := procfs.MountAt(dir)
	if err != nil {
		return "", err
	}
	if !ok || !strings.HasPrefix(e.Type, "fuse") {
		return "", errs.E("kernel.mount", errs.IO, dir+" was unmounted or covered at once", nil)
	}
	return e.Device, nil
}
