package template

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

// mountedImage is a mount without a mount point. Only our descriptors keep it and its
// loop device, so a crash leaves neither behind.
type mountedImage struct {
	device *os.File
	root   int
}

// mountImage mounts a filesystem that mkfs.ext4 has just made.
func mountImage(image *os.File) (*mountedImage, error) {
	device, err := attachLoop(image)
	if err != nil {
		return nil, err
	}
	root, err := mountDetached(device.Name())
	if err != nil {
		return nil, errors.Join(os.NewSyscallError("mount", err), device.Close())
	}
	// The files may use every block. If /sys is read-only, up to 2% stay free.
	_ = os.WriteFile("/sys/fs/ext4/"+filepath.Base(device.Name())+"/reserved_clusters", []byte("0"), 0)
	return &mountedImage{device, root}, nil
}

func attachLoop(image *os.File) (*os.File, error) {
	control, err := os.Open("/dev/loop-control")
	if err != nil {
		return nil, err
	}
	defer control.Close()
	config := &unix.LoopConfig{Fd: uint32(image.Fd()), Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_AUTOCLEAR}}
	for attemptsLeft := 100; ; attemptsLeft-- {
		device, err := configureFreeLoop(control, config)
		takenMeanwhile := errors.Is(err, unix.EBUSY) || errors.Is(err, unix.ENXIO)
		if !takenMeanwhile || attemptsLeft == 0 {
			return device, err
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func configureFreeLoop(control *os.File, config *unix.LoopConfig) (*os.File, error) {
	number, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
	if err != nil {
		return nil, os.NewSyscallError("find a loop device", err)
	}
	path := fmt.Sprint("/dev/loop", number)
	device, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer device.Close()
	if err := unix.IoctlLoopConfigure(int(device.Fd()), config); err != nil {
		return nil, os.NewSyscallError("configure "+path, err)
	}
	return os.Open(path) // some kernels do not mount a device that is open for writing
}

func mountDetached(device string) (root int, err error) {
	config, err := unix.Fsopen("ext4", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return -1, err
	}
	defer unix.Close(config)
	// The journal and the unused inode tables stay holes, which the volume does not store.
	err = errors.Join(unix.FsconfigSetString(config, "source", device),
		unix.FsconfigSetFlag(config, "noload"), unix.FsconfigSetFlag(config, "noinit_itable"),
		unix.FsconfigSetFlag(config, "nobarrier"), unix.FsconfigCreate(config))
	if err != nil {
		return -1, err
	}
	return unix.Fsmount(config, unix.FSMOUNT_CLOEXEC,
		unix.MOUNT_ATTR_NOSUID|unix.MOUNT_ATTR_NODEV|unix.MOUNT_ATTR_NOEXEC|unix.MOUNT_ATTR_NOATIME)
}

func (m *mountedImage) dir() string { return fmt.Sprintf("/proc/self/fd/%d/", m.root) }

// unmount returns when the image is complete.
func (m *mountedImage) unmount(ctx context.Context) error {
	defer m.device.Close()
	if err := errors.Join(m.sync(), unix.Close(m.root)); err != nil {
		return errs.E("", errs.IO, "cannot write the template's image", err).WithHint("free some space in the data directory")
	}
	// A child process has copies of our descriptors between fork and exec.
	for {
		unused, err := os.OpenFile(m.device.Name(), os.O_RDONLY|os.O_EXCL, 0)
		if err == nil {
			return unused.Close()
		} else if !errors.Is(err, unix.EBUSY) {
			return err
		}
		if err := retry.Sleep(ctx, time.Millisecond); err != nil {
			return err
		}
	}
}

func (m *mountedImage) sync() error {
	dir, err := os.Open(m.dir())
	if err != nil {
		return err
	}
	defer dir.Close()
	return unix.Syncfs(int(dir.Fd()))
}

// mayMount predicts whether mountImage works for this process.
func mayMount() bool {
	fs, err := unix.Fsopen("ext4", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return false
	}
	defer unix.Close(fs)
	return unix.Access("/dev/loop-control", unix.W_OK) == nil
}
