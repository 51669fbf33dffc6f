package vminit

import (
	"errors"
	"fmt"
	"io"
	"os"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// Requests of ioctl.
const (
	fsFreeze   = 0xc0045877
	fsThaw     = 0xc0045878
	ext4Resize = 0x40086610
)

const resizeWait = 2 * time.Second

// volume is a writable filesystem on a virtio disk.
type volume struct {
	name, device string
	root         *os.File
}

func volumeDevice(i int) string { return fmt.Sprintf("/dev/vd%c", 'b'+i) }

func volumeMount(i int, v node.VolumeMount, dir string) mount {
	m := mount{volumeDevice(i), dir, "ext4", safe, "errors=remount-ro,discard,noinit_itable"}
	if v.ReadOnly {
		m.flags, m.options = safe|unix.MS_RDONLY, ""
	}
	return m
}

// mountVolumes keeps a mount of each volume outside the sandbox's namespace.
func (m *machine) mountVolumes() error {
	for i, v := range m.boot.Volumes {
		own := volumeMount(i, v, fmt.Sprint("/volumes/", i))
		if err := mountAll([]mount{own}); err != nil {
			return errs.E("", errs.Invalid, "cannot mount volume "+v.Name+" as ext4", err).
				WithHint("if it was not detached cleanly, attach it once for writing")
		}
		if !v.ReadOnly {
			root, err := os.Open(own.dir)
			if err != nil {
				return err
			}
			m.volumes = append(m.volumes, volume{v.Name, own.source, root})
		}
	}
	return m.eachVolume(volume.grow)
}

func (m *machine) eachVolume(f func(volume) error) (failed error) {
	for _, v := range m.volumes {
		if err := f(v); err != nil {
			failed = errors.Join(failed, fmt.Errorf("volume %s: %w", v.name, err))
		}
	}
	return failed
}

// grow fails unless the kernel, which hears of it separately, knows the disks' new sizes.
func (m *machine) grow(sizes []int64) error {
	deadline := time.Now().Add(resizeWait)
	for i, want := range sizes {
		for {
			size, err := deviceSize(volumeDevice(i))
			if err != nil {
				return err
			} else if size >= want {
				break
			} else if time.Now().After(deadline) {
				return fmt.Errorf("%s has %d bytes instead of %d", volumeDevice(i), size, want)
			}
			time.Sleep(5 * time.Millisecond)
		}
	}
	return m.eachVolume(volume.grow)
}

func deviceSize(name string) (int64, error) {
	device, err := os.Open(name)
	if err != nil {
		return 0, err
	}
	defer device.Close()
	return device.Seek(0, io.SeekEnd)
}

func (v volume) grow() error {
	size, err := deviceSize(v.device)
	if err != nil {
		return err
	}
	var fs unix.Statfs_t
	if err := unix.Fstatfs(int(v.root.Fd()), &fs); err != nil {
		return err
	}
	blocks := size / fs.Bsize
	return ioctl(v.root, ext4Resize, unsafe.Pointer(&blocks))
}

func (v volume) sync() error { return unix.Syncfs(int(v.root.Fd())) }

// freeze leaves the disk as clean as unmounting would.
func (v volume) freeze() error {
	if err := ioctl(v.root, fsFreeze, nil); !errors.Is(err, unix.EBUSY) { // already frozen
		return err
	}
	return nil
}

func (v volume) thaw() error {
	if err := ioctl(v.root, fsThaw, nil); !errors.Is(err, unix.EINVAL) { // not frozen
		return err
	}
	return nil
}
