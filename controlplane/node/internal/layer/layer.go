// Package layer copies the upper layer of an overlay through a stream, from one range of
// user ids to another. It keeps whiteouts, links, holes, special files, times and all
// extended attributes but SELinux labels, and follows no symbolic link. It needs root.
//
// The stream is gob: the root's entry and what follows it. A directory's entry is followed
// by its children and an empty entry, that of a regular file by its pieces and an empty piece.
package layer

import (
	"encoding/binary"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

type entry struct {
	Name           string
	LinkTo         string // the path of an earlier name of this file; nothing else is set or follows
	Mode, UID, GID uint32
	Size           int64
	Device         uint64
	Target         string // of a symbolic link
	Atime, Mtime   unix.Timespec
	Xattrs         map[string][]byte
}

type piece struct {
	Offset int64
	Data   []byte
}

// mapIDs changes the owner, and the ids in ACLs and file capabilities.
func (e *entry) mapIDs(to func(uint32) uint32) {
	const aclHeader, aclEntry, aclUser, aclGroup, capabilityRootID = 4, 8, 2, 8, 20
	replace := func(id []byte) { binary.LittleEndian.PutUint32(id, to(binary.LittleEndian.Uint32(id))) }
	e.UID, e.GID = to(e.UID), to(e.GID)
	for _, acl := range [][]byte{e.Xattrs["system.posix_acl_access"], e.Xattrs["system.posix_acl_default"]} {
		for at := aclHeader; at+aclEntry <= len(acl); at += aclEntry {
			if acl[at] == aclUser || acl[at] == aclGroup {
				replace(acl[at+4:])
			}
		}
	}
	if capability := e.Xattrs["security.capability"]; len(capability) == capabilityRootID+4 {
		replace(capability[capabilityRootID:])
	}
}

// in returns a short path for a name in an open directory, however deep that is.
func in(dir *os.File, name string) string { return fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), name) }

func openNoFollow(file string) (*os.File, error) {
	return os.OpenFile(file, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NOATIME|unix.O_NONBLOCK, 0)
}

// Mount mounts an overlay of which Write can save the upper layer.
func Mount(lower, upper, work, at string) error {
	// Directories of the image can be renamed like any others: package managers do.
	options := fmt.Sprintf("lowerdir=%s,upperdir=%s,workdir=%s,redirect_dir=on,index=off", lower, upper, work)
	if err := unix.Mount(Source, at, "overlay", unix.MS_NODEV, options); err != nil {
		return fmt.Errorf("mount the overlay: %w", err)
	}
	return nil
}

// Source is what the table of mounts shows for that overlay.
const Source = "sandbox"
