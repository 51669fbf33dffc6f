package attach

import (
	"context"

	"agentdrive/volumes"
	"agentdrive/volumes/internal/overlay"
)

// backing returns what the loop device reads and writes. Mounting may write even if it
// is read-only, so such a mount gets an overlay.
func (l *loop) backing(disk *volumes.Disk, r Request) (_ volumes.Device, err error) {
	if !r.ReadOnly || r.Dir == "" {
		return disk, nil
	}
	disk.ExcludeOlderDaemons()
	l.overlay, err = overlay.Open(disk, l.held)
	return l.overlay, err
}

// startReadOnly is start on an overlay. A volume without a filesystem shows an empty one.
func (e *ext4) startReadOnly(ctx context.Context, unformatted, tooSmall bool) error {
	if unformatted {
		if err := e.mkfs(); err != nil {
			return err
		}
	}
	if err := e.firstMount(); err != nil {
		return err
	}
	if _, err := run("sync", e.device); err != nil {
		return err
	}
	// After "mount -o remount,rw", the overlay would accept writes and lose them.
	if err := e.overlay.Seal(); err != nil || !tooSmall {
		return err
	}
	return e.disk.ReportResize(ctx, errGrowReadOnly)
}
