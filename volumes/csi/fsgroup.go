package csi

import (
	"context"
	"io"
	"io/fs"
	"os"
	"strconv"
	"syscall"

	spec "github.com/container-storage-interface/spec/lib/go/csi"

	"agentdrive/internal/errs"
)

// The driver applies a pod's fsGroup itself (VOLUME_MOUNT_GROUP). The kubelet would
// treat drives and volumes alike, and rewrite the files of a drive for all its users.

const (
	noGroup       = -1
	groupFileMode = 0o660
	groupDirMode  = 0o770 | fs.ModeSetgid
)

// fsGroup returns the group that is to own a writable mount, or noGroup.
func fsGroup(req *spec.NodePublishVolumeRequest) (int, error) {
	c := req.VolumeCapability
	text := c.GetMount().GetVolumeMountGroup()
	if text == "" || req.Readonly || readOnly(c) || hasFlag(c, "append-only") {
		return noGroup, nil
	}
	gid, err := strconv.ParseUint(text, 10, 31)
	if err != nil {
		return noGroup, errs.Invalidf("volume_mount_group is %.40q, but must be a numeric group ID", text)
	}
	return int(gid), nil
}

// groupVolume gives all files below dir to a group, unless dir itself has been given
// to it. dir comes last, so an interrupted call is repeated.
func groupVolume(dir string, gid int) error {
	root, err := os.OpenRoot(dir) // another pod may be replacing files by links
	if err != nil {
		return err
	}
	defer root.Close()
	top, err := root.Stat(".")
	if err != nil || groupOf(top) == gid && top.Mode()&groupDirMode == groupDirMode {
		return err
	}
	return groupTree(root, gid)
}

func groupTree(dir *os.Root, gid int) error {
	entries, err := fs.ReadDir(dir.FS(), ".")
	if err != nil {
		return err
	}
	for _, e := range entries {
		if err := groupEntry(dir, e, gid); err != nil && !os.IsNotExist(err) {
			return err
		}
	}
	return groupFile(dir, ".", gid)
}

func groupEntry(dir *os.Root, e fs.DirEntry, gid int) error {
	if !e.IsDir() {
		return groupFile(dir, e.Name(), gid)
	}
	sub, err := dir.OpenRoot(e.Name())
	if err != nil {
		return err
	}
	defer sub.Close()
	return groupTree(sub, gid)
}

// groupFile changes one file as the kubelet does.
func groupFile(dir *os.Root, name string, gid int) error {
	info, err := dir.Lstat(name)
	if err != nil {
		return err
	}
	if err := dir.Lchown(name, -1, gid); err != nil || info.Mode().Type() == fs.ModeSymlink {
		return err
	}
	if info.IsDir() {
		return dir.Chmod(name, info.Mode()|groupDirMode)
	}
	return dir.Chmod(name, info.Mode()|groupFileMode)
}

func groupOf(info fs.FileInfo) int { return int(info.Sys().(*syscall.Stat_t).Gid) }

// groupDrive lets the first pod of a new claim write to it: it gives the empty top
// directory to the group. Any other drive is left as it is.
func (d *driver) groupDrive(ctx context.Context, t target, dir string, gid int) error {
	if _, err := d.checkProvisioned(ctx, t); errs.Is(err, errs.Refused) {
		d.Log.Info("fsGroup is not applied to a shared drive", "drive", t.drive)
		return nil
	} else if err != nil {
		return err
	}
	top, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer top.Close()
	info, err := top.Stat()
	if err != nil || groupOf(info) != 0 && groupOf(info) != gid {
		return err
	}
	if _, err := top.Readdirnames(1); err != io.EOF {
		return err
	}
	if err := top.Chown(-1, gid); err != nil {
		return err
	}
	return top.Chmod(info.Mode() | groupDirMode)
}
