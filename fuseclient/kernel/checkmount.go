//go:build linux

package kernel

import (
	"encoding/binary"
	"errors"
	"os"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/internal/fusemount"
	"agentdrive/internal/fusetransport"
)

// Offer is what this kernel's FUSE can do.
type Offer struct{ Resend, MapsIDs, IncEpoch bool }

// incEpochMinor is the version of the protocol that has brought FUSE_NOTIFY_INC_EPOCH.
const incEpochMinor = 44

// CheckMount mounts on a temporary directory as this user's drives are mounted, and unmounts it again.
func CheckMount() (o Offer, err error) {
	dir, err := os.MkdirTemp("", "agentdrive-probe")
	if err != nil {
		return o, err
	}
	defer os.Remove(dir)
	dev, direct, err := fusemount.Mount(fusemount.Options{Dir: dir, Source: "probe", MaxWrite: maxWrite})
	if err != nil {
		return o, err
	}
	minor, flags, err := readInit(dev)
	err = errors.Join(err, unix.Close(dev)) // first, so that nothing waits for an answer
	if direct {
		err = errors.Join(err, unix.Unmount(dir, unix.MNT_DETACH))
	} else {
		err = errors.Join(err, fusemount.UnmountWithHelper(dir, true))
	}
	return Offer{
		Resend:   flags&fusetransport.CapResend != 0,
		MapsIDs:  flags&fuse.CAP_ALLOW_IDMAP != 0 && MapsIDs(),
		IncEpoch: minor >= incEpochMinor && HasIncEpoch(),
	}, err
}

// readInit reads the first request of a new mount.
func readInit(dev int) (minor uint32, flags uint64, _ error) {
	request := make([]byte, 16<<10)
	if _, err := unix.Read(dev, request); err != nil {
		return 0, 0, os.NewSyscallError("read", err)
	}
	field := func(i int) uint32 { return binary.NativeEndian.Uint32(request[inHeaderBytes+4*i:]) }
	return field(1), uint64(field(4))<<32 | uint64(field(3)), nil
}
