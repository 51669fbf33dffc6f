package fusemount

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// fusectl is where Linux keeps its switches for FUSE connections.
const fusectl = "/sys/fs/fuse/connections"

// Abort aborts a connection through fusectl, which is the only way once the mount is detached.
//
// When a connection ends, the next mount on the host gets its number. An open switch stays with its
// connection, so Abort opens the switch first, and uses it only if hasEnded then reports false.
func Abort(minor string, hasEnded func() bool) error {
	abort, err := openSwitch(minor)
	if err == nil {
		defer abort.Close()
	}
	if hasEnded() {
		return nil
	}
	if err != nil {
		return err
	}
	_, err = abort.WriteString("1")
	return err
}

// openSwitch opens the abort file of a connection. Where nobody has mounted fusectl, root does.
func openSwitch(minor string) (*os.File, error) {
	name := fusectl + "/" + minor + "/abort"
	abort, err := os.OpenFile(name, os.O_WRONLY, 0)
	if !errors.Is(err, unix.ENOENT) || os.Geteuid() != 0 {
		return abort, err
	}
	// After EBUSY the open is repeated too, because another call may have mounted fusectl just now.
	if merr := unix.Mount("fusectl", fusectl, "fusectl", 0, ""); merr != nil && !errors.Is(merr, unix.EBUSY) {
		return nil, errors.Join(err, merr)
	}
	return os.OpenFile(name, os.O_WRONLY, 0)
}
