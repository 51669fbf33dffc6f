package fusemount

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// fusectl is where Linux keeps its switches for FUSE connections.
const fusectl = "/sys/fs/fuse/connections"

// Abort aborts a connection through fusectl, which is the only way once
// the mount is detached. Where nobody has mounted fusectl, root does. A connection
// without a switch there is over.
func Abort(minor string) error {
	name := fusectl + "/" + minor + "/abort"
	err := os.WriteFile(name, []byte("1"), 0)
	if !errors.Is(err, unix.ENOENT) || os.Geteuid() != 0 {
		return err
	}
	// After EBUSY the write is repeated too, because another call may have mounted fusectl just now.
	if merr := unix.Mount("fusectl", fusectl, "fusectl", 0, ""); merr != nil && !errors.Is(merr, unix.EBUSY) {
		return errors.Join(err, merr)
	}
	if err = os.WriteFile(name, []byte("1"), 0); errors.Is(err, unix.ENOENT) {
		return nil
	}
	return err
}
