//go:build linux

package disk

import (
	"bytes"
	"fmt"
	"hash/fnv"
	"os"

	"golang.org/x/sys/unix"
)

const zfsMagic = 0x2fc12fc1

// Identity returns a number for the device that holds a file. It survives reboots, and differs
// for a snapshot or clone of the device. It is 0 if the kernel knows nothing that does.
func Identity(name string) uint64 {
	id := deviceID(name)
	if len(id) == 0 {
		return 0
	}
	h := fnv.New64a()
	h.Write(id)
	return h.Sum64()
}

func deviceID(name string) []byte {
	var fs unix.Statfs_t
	if unix.Statfs(name, &fs) == nil && (fs.Type == unix.BTRFS_SUPER_MAGIC || fs.Type == zfsMagic) {
		return fmt.Append(nil, fs.Fsid.Val) // of the subvolume or dataset
	}
	var st unix.Stat_t
	if unix.Stat(name, &st) != nil {
		return nil
	}
	device := fmt.Sprintf("/sys/dev/block/%d:%d/", unix.Major(st.Dev), unix.Minor(st.Dev))
	if _, err := os.Stat(device + "partition"); err == nil {
		device += "../"
	}
	for _, attribute := range []string{"dm/uuid", "md/uuid", "wwid", "device/wwid", "serial", "device/serial", "loop/backing_file"} {
		if id, _ := os.ReadFile(device + attribute); len(bytes.TrimSpace(id)) > 0 {
			return id
		}
	}
	return nil
}
