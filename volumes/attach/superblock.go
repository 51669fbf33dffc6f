package attach

import (
	"context"
	"encoding/binary"

	"agentdrive/internal/errs"
	"agentdrive/volumes"
)

// filesystemSize returns the size in the device's ext4 superblock, or 0 if it has none.
func filesystemSize(ctx context.Context, d volumes.Device) (uint64, error) {
	const (
		superblockAt, superblockSize = 1024, 1024

		blocksLowAt    = 0x04
		logBlockSizeAt = 0x18
		magicAt        = 0x38
		incompatibleAt = 0x60
		blocksHighAt   = 0x150

		magic        = 0xef53
		feature64Bit = 0x80
	)
	le, super := binary.LittleEndian, make([]byte, superblockSize)
	if err := d.Read(ctx, super, superblockAt); err != nil || le.Uint16(super[magicAt:]) != magic {
		return 0, err
	}
	blocks := uint64(le.Uint32(super[blocksLowAt:]))
	if le.Uint32(super[incompatibleAt:])&feature64Bit != 0 {
		blocks |= uint64(le.Uint32(super[blocksHighAt:])) << 32
	}
	return blocks * 1024 << le.Uint32(super[logBlockSizeAt:]), nil
}

// checkUnused refuses a filesystem that has been mounted, which an interrupted mkfs.ext4 cannot
// have left. The volume's record has then missed an attach.
func checkUnused(ctx context.Context, d volumes.Device) error {
	const mountTimeAt = 1024 + 0x2c
	if size, err := filesystemSize(ctx, d); err != nil || size == 0 {
		return err
	}
	var mountTime [4]byte
	if err := d.Read(ctx, mountTime[:], mountTimeAt); err != nil || mountTime == [4]byte{} {
		return err
	}
	return errs.E("", errs.Refused, "the volume has data, but its record says that it was never used", nil).
		WithHint("to keep the data, attach it once with --raw, and detach it")
}
