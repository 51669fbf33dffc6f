package guest

import (
	"cmp"
	"errors"
	"io"
	"io/fs"
	"os"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	// defaultMode is that of a new file. The SDKs send it with every upload, whether or not the caller chose a mode.
	defaultMode fs.FileMode = 0o644

	accessACL    = "system.posix_acl_access"
	maxXattrSize = 64 << 10 // Linux's limit for a value, and for the list of names
)

// modeOfReplaced returns the mode that a request sets on an existing file, or 0 to keep the file's mode.
func modeOfReplaced(requested fs.FileMode) fs.FileMode {
	if requested == defaultMode {
		return 0
	}
	return requested
}

// replaceContent gives the file at path, which old describes, the content of a temporary file on the same filesystem.
// It renames that file where it can, so that readers see all of the content or none.
func replaceContent(path string, old fs.FileInfo, temp *os.File, mode fs.FileMode) error {
	if stat := old.Sys().(*syscall.Stat_t); stat.Nlink == 1 {
		if err := copyXattrs(temp.Name(), path); err != nil {
			return err
		}
		if err := errors.Join(temp.Chown(int(stat.Uid), int(stat.Gid)), temp.Chmod(cmp.Or(mode, old.Mode()))); err != nil {
			return err
		}
		if err := os.Rename(temp.Name(), path); !errors.Is(err, unix.EBUSY) { // EBUSY: the file is a mount point
			return err
		}
	}
	if err := overwrite(path, temp.Name()); err != nil {
		return err
	}
	return setMode(path, mode)
}

// overwrite copies the content of source into the existing file at path.
func overwrite(path, source string) error {
	in, err := os.Open(source)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.OpenFile(path, os.O_WRONLY|os.O_TRUNC, 0)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Close())
}

// copyXattrs gives target the ACL and the user attributes of source.
func copyXattrs(target, source string) error {
	_ = unix.Removexattr(target, accessACL) // one from the directory's default ACL; usually there is none
	buffer := make([]byte, maxXattrSize)
	n, err := unix.Listxattr(source, buffer)
	if errors.Is(err, unix.ENOTSUP) {
		return nil
	} else if err != nil {
		return err
	}
	for name := range strings.SplitSeq(string(buffer[:n]), "\x00") {
		if name != accessACL && !strings.HasPrefix(name, "user.") {
			continue
		}
		if n, err = unix.Getxattr(source, name, buffer); err != nil {
			return err
		}
		if err := unix.Setxattr(target, name, buffer[:n], 0); err != nil {
			return err
		}
	}
	return nil
}
