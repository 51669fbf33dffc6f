package docker

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"time"

	"agentdrive/fuseclient/mounter"
	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

// SharedDaemon is the Mounter that uses the daemon of the host's sandboxes.
type SharedDaemon struct {
	Client *mounter.Client
	Key    *trust.Key
}

// Label names the volume in lists of mounts, and as the author of its changes.
func (v *Volume) Label() string { return "docker/" + v.Name }

// Check implements Mounter.
func (SharedDaemon) Check(context.Context, Options) error { return nil }

// Mount implements Mounter.
func (s SharedDaemon) Mount(ctx context.Context, v *Volume, drive meta.DriveInfo) (bool, error) {
	o := v.Options
	token, err := capability.Sign(s.Key, capability.Claims{
		Drive: drive.ID, Group: drive.Group, Path: o.Path, Mode: o.Mode, Labels: map[string]string{meta.LabelAuthor: v.Label()},
	})
	if err != nil {
		return false, err
	}
	existed, err := s.Client.MountOnHost(ctx, mounter.Mount{
		Sandbox: v.Label(), At: v.MountPoint, Drive: v.Drive, Path: o.Path, Mode: o.Mode, UID: o.UID, GID: o.GID, ACL: o.ACL, NoInotify: o.NoInotify,
	}, token)
	if errs.Is(err, errs.NotExist) && o.Mode == meta.ReadOnly && o.Path != "/" {
		return false, errs.E("", errs.NotExist, "cannot mount "+o.Path+" of "+v.Drive, err).WithHint("check the option path; a read-only volume does not create it")
	} else if err != nil {
		return false, err
	}
	if _, visible, err := procfs.MountAt(v.MountPoint); err != nil || visible {
		return existed, err
	}
	// The container would get the empty directory underneath.
	return false, errs.E("", errs.Refused, "the mount daemon runs in another mount namespace than the driver", nil).
		WithHint("give the driver a --data directory of its own, with --servers and --key")
}

// Flush implements Mounter.
func (s SharedDaemon) Flush(ctx context.Context, v *Volume) error {
	return s.Client.Flush(ctx, v.Label(), v.MountPoint)
}

// closeWait bounds the wait for the end of a session, which a running container can prevent.
const closeWait = 10 * time.Second

// Unmount implements Mounter. It waits for the session to end, so that the drive can be deleted next.
func (s SharedDaemon) Unmount(ctx context.Context, v *Volume) error {
	if err := ignoreNotExist(s.Client.UnmountOnHost(ctx, v.Label(), v.MountPoint)); err != nil {
		return err
	}
	if err := v.RemoveMountPoint(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, closeWait)
	defer cancel()
	_ = s.Client.Release(ctx, v.Label(), 0) // the writes are published, and the daemon ends the session when it can
	return nil
}

// RemoveMountPoint keeps containers from writing to the empty directory. It also takes away the copies of the
// mount that other namespaces have inherited there.
func (v *Volume) RemoveMountPoint() error {
	if err := os.Remove(v.MountPoint); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
