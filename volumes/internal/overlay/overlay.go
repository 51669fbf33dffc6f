// Package overlay keeps the writes to a device in memory, so that ext4 can replay its
// journal for a read-only mount without changing the volume.
package overlay

import (
	"bytes"
	"context"
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/errs"
	"agentdrive/volumes"
)

// The memory is a sparse memfd. It begins with a byte for each sector, which is 1 if the
// sector was written. The sectors follow at dataStart.
const (
	sectorSize = 512
	dataStart  = volumes.MaxSize / sectorSize
	heldMemory = "overlay"
)

// Device is a volumes.Device that only reads from its base. I/O must be in whole sectors.
type Device struct {
	base   volumes.Device
	memory *os.File
}

// Open continues the overlay of a previous daemon, or starts an empty one. held may be nil.
func Open(base volumes.Device, held *keeper.Scope) (*Device, error) {
	fd, err := held.FD(heldMemory)
	if err == nil && fd < 0 {
		fd, err = createMemory(held)
	}
	if err != nil {
		return nil, errs.E("volume.overlay", errs.IO, "", err)
	}
	return &Device{base: base, memory: os.NewFile(uintptr(fd), "read-only volume")}, nil
}

func createMemory(held *keeper.Scope) (int, error) {
	fd, err := unix.MemfdCreate("volume-overlay", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		return -1, err
	}
	if err := errors.Join(unix.Ftruncate(fd, dataStart+volumes.MaxSize), held.KeepFD(heldMemory, fd)); err != nil {
		return -1, errors.Join(err, unix.Close(fd))
	}
	return fd, nil
}

// Seal makes all further writes fail, also those of later daemons.
func (d *Device) Seal() error {
	_, err := unix.FcntlInt(d.memory.Fd(), unix.F_ADD_SEALS, unix.F_SEAL_WRITE)
	return os.NewSyscallError("seal the overlay", err)
}

// Size implements volumes.Device.
func (d *Device) Size() uint64 { return d.base.Size() }

func checkAligned(p []byte, off uint64) error {
	if off%sectorSize != 0 || len(p)%sectorSize != 0 {
		return errs.E("volume.overlay", errs.Invalid, "I/O must be in whole sectors", nil)
	}
	return nil
}

// Read implements volumes.Device.
func (d *Device) Read(ctx context.Context, p []byte, off uint64) error {
	if err := checkAligned(p, off); err != nil {
		return err
	}
	if err := d.base.Read(ctx, p, off); err != nil {
		return err
	}
	written := make([]byte, len(p)/sectorSize)
	_, err := d.memory.ReadAt(written, int64(off/sectorSize))
	for i := 0; i < len(written) && err == nil; i++ {
		if written[i] != 0 {
			_, err = d.memory.ReadAt(p[i*sectorSize:][:sectorSize], dataStart+int64(off)+int64(i)*sectorSize)
		}
	}
	return err
}

// Write implements volumes.Device.
func (d *Device) Write(_ context.Context, p []byte, off uint64) error {
	if err := checkAligned(p, off); err != nil {
		return err
	}
	if _, err := d.memory.WriteAt(p, dataStart+int64(off)); err != nil {
		return err
	}
	_, err := d.memory.WriteAt(bytes.Repeat([]byte{1}, len(p)/sectorSize), int64(off/sectorSize))
	return err
}

// Discard is not supported. Where the kernel needs zeros, it then writes them.
func (d *Device) Discard(context.Context, uint64, uint64) error {
	return errs.E("volume.overlay", errs.Unsupported, "discard", nil)
}

// Flush has nothing to make durable.
func (d *Device) Flush(context.Context) error { return nil }
