package guest

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/guest/process"
	"agentdrive/controlplane/node"
	"agentdrive/volumes"
)

// claimVolumes gives the new volumes to the user of the API's processes, or else to the image's user,
// who could not write there otherwise. It runs before any process does.
func (h *Handler) claimVolumes() {
	user := h.user
	if (user == nil || user.UID == 0) && len(h.cfg.Work.Volumes) > 0 {
		user, _ = process.FindUser(h.cfg.Work.User) // startWork reports an unknown one
	}
	for _, dir := range h.cfg.Work.Volumes {
		if err := claimVolume(dir, user, slices.Concat(h.cfg.Work.Volumes, h.cfg.Work.Mounts)); err != nil {
			h.cfg.Log.Warn("cannot give a new volume to the sandbox's user", "path", dir, "err", err)
		}
	}
}

// claimVolume gives user a volume that is empty apart from mount points, or that has come straight from a template.
func claimVolume(dir string, user *process.User, mountPoints []string) error {
	top, err := os.Stat(dir)
	if err != nil {
		return err
	}
	_, err = unix.Getxattr(dir, volumes.XattrUnclaimed, nil)
	fromTemplate := err == nil
	_, noACL := unix.Getxattr(dir, accessACL, nil)
	switch {
	case user == nil || top.Sys().(*syscall.Stat_t).Uid != 0:
	case user.MayWrite(dir) || noACL == nil: // the user may have set the attribute, to get root's files
	case fromTemplate:
		if err := chownTree(dir, top, user); err != nil {
			return err
		}
	case top.Mode() == node.NewVolumeMode && hasOnly(dir, mountPoints):
		return os.Chown(dir, int(user.UID), int(user.GID))
	}
	if fromTemplate {
		return unix.Removexattr(dir, volumes.XattrUnclaimed)
	}
	return nil
}

// hasOnly reports whether each entry of dir leads to one of the paths.
func hasOnly(dir string, paths []string) bool {
	f, err := os.Open(dir)
	if err != nil {
		return false
	}
	defer f.Close()
	names, _ := f.Readdirnames(len(paths) + 1) // io.EOF if there are none
	return !slices.ContainsFunc(names, func(name string) bool {
		return !slices.ContainsFunc(paths, func(p string) bool { return strings.HasPrefix(p+"/", filepath.Join(dir, name)+"/") })
	})
}

// chownTree gives user what root owns on the filesystem of dir. dir comes last, so the next start finishes an interrupted call.
func chownTree(dir string, top fs.FileInfo, user *process.User) error {
	device := top.Sys().(*syscall.Stat_t).Dev
	err := filepath.Walk(dir+"/", func(path string, info fs.FileInfo, err error) error { // the slash follows a link at dir
		if err != nil {
			return err
		}
		switch stat := info.Sys().(*syscall.Stat_t); {
		case stat.Dev != device && info.IsDir():
			return fs.SkipDir
		case stat.Dev != device || stat.Uid != 0 || os.SameFile(info, top):
			return nil
		}
		return os.Lchown(path, int(user.UID), int(user.GID))
	})
	if err != nil {
		return err
	}
	return os.Chown(dir, int(user.UID), int(user.GID))
}
