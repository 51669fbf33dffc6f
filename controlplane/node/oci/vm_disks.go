package oci

import (
	"cmp"
	"context"
	"hash/crc32"
	"io"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node/internal/qemu"
	"agentdrive/controlplane/node/internal/vminit"
)

// device is the block device of a guest's volume.
type device struct {
	Path string
	Size int64 // as the guest knows it
}

// openDisks opens the image, the volumes and the image's base. The caller closes them, also after an error.
func (m *machine) openDisks() ([]*os.File, error) {
	image, err := os.Open(m.ImageFile)
	disks := []*os.File{image}
	m.Devices = nil
	for _, v := range m.Spec.Volumes {
		mode := os.O_RDWR
		if v.ReadOnly {
			mode = os.O_RDONLY
		}
		f, openErr := os.OpenFile(v.Source, mode|unix.O_DIRECT|unix.O_EXCL, 0)
		disks, m.Devices, err = append(disks, f), append(m.Devices, device{Path: v.Source}), cmp.Or(err, openErr)
	}
	if m.BaseFile != "" {
		base, openErr := os.Open(m.BaseFile)
		disks, err = append(disks, base), cmp.Or(err, openErr)
	}
	return disks, err
}

func (d device) size() int64 {
	f, err := os.Open(d.Path)
	if err != nil {
		return 0 // the volume has failed, which the agent reports
	}
	defer f.Close()
	size, _ := f.Seek(0, io.SeekEnd)
	return size
}

// superblockSum changes whenever ext4 on the device is mounted for writing.
func (d device) superblockSum() (uint32, error) {
	f, err := os.Open(d.Path)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	if err := unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED); err != nil {
		return 0, err
	}
	block := make([]byte, 4096)
	_, err = f.ReadAt(block, 0)
	return crc32.ChecksumIEEE(block), err
}

// GrowVolumes implements node.Machines.
func (r *Runtime) GrowVolumes(ctx context.Context, id string) error {
	if r.cfg.VM == nil {
		return nil
	}
	due := func(rec *record) bool {
		return rec.VM != nil && !rec.VM.Frozen && slices.ContainsFunc(rec.VM.Devices, func(d device) bool { return d.size() > d.Size }) && rec.alive()
	}
	if rec, _ := r.read(id); !due(&rec) { // the usual case takes no lock
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), guestTimeout)
	defer cancel()
	return r.withVM(ctx, id, func(rec *record) error {
		if !due(rec) {
			return nil
		}
		return r.growDisks(ctx, rec)
	})
}

// growDisks records the new sizes only when the guest has applied them, so that a failure is retried.
func (r *Runtime) growDisks(ctx context.Context, rec *record) error {
	grown, sizes := slices.Clone(rec.VM.Devices), make([]int64, len(rec.VM.Devices))
	err := r.monitor(ctx, rec.ID, func(m *qemu.Monitor) error {
		for i, d := range rec.VM.Devices {
			if grown[i].Size = max(d.Size, d.size()); grown[i].Size == d.Size || rec.VM.Spec.Volumes[i].ReadOnly {
				continue
			}
			sizes[i] = grown[i].Size
			if err := m.Resize(i+1, sizes[i]); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	if err := r.tell(ctx, rec.ID, vminit.OpGrow, vminit.Request{Sizes: sizes}); err != nil {
		return err
	}
	rec.VM.Devices = grown
	return r.write(*rec)
}
