package template

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
	"agentdrive/volumes"
	"agentdrive/volumes/attach"
)

// bytesPerInode is the default of mkfs.ext4.
const bytesPerInode = 16 << 10

var imageFull = regexp.MustCompile(`Could not allocate|too big for a|[Nn]ot enough space|requested number of inodes`)

// makeImage builds an ext4 filesystem in which root owns the files of tree, which is "" for none.
func makeImage(ctx context.Context, image *os.File, tree string, size uint64, v volumes.TemplateVersion) error {
	if err := errors.Join(image.Truncate(0), image.Truncate(int64(size))); err != nil {
		return err
	}
	args := append(attach.MkfsOptions(), "-I", "256") // smaller inodes have no nanoseconds
	if tree != "" {
		args = append(args, "-d", tree)
	}
	if usual := size / bytesPerInode; v.Entries > usual/2 {
		args = append(args, "-N", strconv.FormatUint(v.Entries+usual, 10))
	}
	program, err := exec.LookPath("mkfs.ext4")
	if err != nil {
		program = "/sbin/mkfs.ext4"
	}
	cmd := exec.CommandContext(ctx, program, append(args, image.Name())...)
	cmd.Env = append(os.Environ(), "LC_ALL=C")
	if os.Geteuid() != 0 {
		cmd.SysProcAttr = &syscall.SysProcAttr{
			Cloneflags:  syscall.CLONE_NEWUSER,
			UidMappings: []syscall.SysProcIDMap{{HostID: os.Geteuid(), Size: 1}},
			GidMappings: []syscall.SysProcIDMap{{HostID: os.Getegid(), Size: 1}},
		}
	}
	switch out, err := cmd.CombinedOutput(); {
	case err == nil:
		return errors.Join(attach.RemoveLostFound(image.Name()), attach.SetRootXattr(image.Name(), volumes.XattrUnclaimed))
	case ctx.Err() != nil:
		return errs.E("mkfs.ext4", errs.Timeout, "", ctx.Err())
	case cmd.Process == nil:
		return errs.E("", errs.Unsupported, "cannot run mkfs.ext4", err).WithHint("install e2fsprogs; without root, user namespaces must be enabled")
	case imageFull.Match(out):
		return errDoesNotFit(size, v)
	default:
		return errs.E("mkfs.ext4", errs.IO, strings.Join(strings.Fields(string(out)), " "), err)
	}
}

func errDoesNotFit(size uint64, v volumes.TemplateVersion) error {
	enough := (v.ContentSize+v.Entries*(5<<10))*5/4>>20 + 32
	return errs.E("", errs.Invalid, fmt.Sprintf("the template's files do not fit in %d MiB", size>>20), nil).
		WithHint(fmt.Sprintf("use a size of %d MiB or more", enough))
}

// copyImage writes all but the holes of an image to a blank device.
func copyImage(ctx context.Context, d volumes.Device, image *os.File) error {
	buffer := make([]byte, 1<<20)
	for end := int64(0); ; {
		off, err := image.Seek(end, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			return nil
		} else if err != nil {
			return err
		}
		if end, err = image.Seek(off, unix.SEEK_HOLE); err != nil {
			return err
		}
		for ; off < end; off += int64(len(buffer)) {
			piece := buffer[:min(end-off, int64(len(buffer)))]
			if _, err := image.ReadAt(piece, off); err != nil {
				return err
			}
			if err := d.Write(ctx, piece, uint64(off)); err != nil {
				return err
			}
		}
	}
}
