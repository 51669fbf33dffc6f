package attach

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"time"

	"agentdrive/internal/errs"
)

// freezeScript keeps the filesystem of descriptor 3 frozen until its input ends, which it
// also does when the daemon dies. The daemon cannot make these calls itself: killed
// during one, it would wait forever for I/O that only its successor can serve.
const freezeScript = `trap '' HUP INT TERM PIPE
PATH=$PATH:/usr/sbin:/sbin
sync --file-system /proc/self/fd/3 && fsfreeze --freeze /proc/self/fd/3 || exit
echo
read -r line
exec fsfreeze --unfreeze /proc/self/fd/3`

// openRoot opens the mount point, unless it now shows another filesystem.
func openRoot(device, dir string) (*os.File, error) {
	root, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	var got, want syscall.Stat_t
	if err := errors.Join(syscall.Fstat(int(root.Fd()), &got), syscall.Stat(device, &want)); err != nil || got.Dev != want.Rdev {
		return nil, errors.Join(errors.New("the volume is not mounted at "+dir), err, root.Close())
	}
	return root, nil
}

// whileFrozen is a volumes.Freezer.
func (d *server) whileFrozen(during func() error) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	e, ok := d.frontend.(*ext4)
	if !ok {
		return errors.New("the volume was detached")
	}
	root, err := openRoot(e.device, e.dir)
	if err != nil {
		return errs.E("freeze", errs.IO, "", err)
	}
	defer root.Close()
	var stderr bytes.Buffer
	cmd := exec.Command("/bin/sh", "-c", freezeScript)
	cmd.ExtraFiles, cmd.Stderr, cmd.SysProcAttr = []*os.File{root}, &stderr, &syscall.SysProcAttr{Setsid: true}
	hold, inErr := cmd.StdinPipe()
	frozen, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr); err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return errs.E("freeze", errs.IO, "", err)
	}
	if _, err = frozen.Read(make([]byte, 1)); err == nil {
		err = during()
	}
	if failure := errors.Join(hold.Close(), cmd.Wait()); failure != nil {
		if exitCode(failure) < 0 { // it was killed
			thaw(e.device, e.dir)
		}
		return fmt.Errorf("%s: %w", bytes.TrimSpace(stderr.Bytes()), failure)
	}
	return err
}

// thaw is for a freezeScript that was killed. A frozen filesystem would outlive its mounts.
func thaw(device, dir string) {
	if device != "" && dir != "" && mountedAt(device, dir) {
		_, _ = run("fsfreeze", "--unfreeze", dir) // it fails unless frozen
	}
}

// offerFreezes serves the freezes of a writable mount in the background, until ctx ends or
// the volume is no longer ours.
func (d *server) offerFreezes(ctx context.Context, r Request) {
	if r.Dir == "" || r.ReadOnly {
		return
	}
	err := d.disk.OfferFreezes(ctx)
	go func() {
		for ctx.Err() == nil && !errs.Is(err, errs.Stale) && !errs.Is(err, errs.NotExist) {
			if err == nil {
				err = d.disk.ServeFreeze(ctx, d.whileFrozen)
				continue
			}
			d.log.Warn("cannot keep the filesystem frozen for a snapshot", "err", err)
			err = d.disk.OfferFreezes(ctx)
			time.Sleep(retryPause)
		}
	}()
}
