//go:build linux

package dockercmd

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/session"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/volumes/docker"
)

// separateDaemons runs `agentdrive mount` for each volume. That command renews the tokens of a login, and the shared
// daemon needs the cluster key.
type separateDaemons struct {
	in     *cli.Input
	mounts mountd.Registry
}

// Check implements docker.Mounter.
func (s separateDaemons) Check(ctx context.Context, o docker.Options) error {
	if o.UID != 0 || o.GID != 0 {
		return errs.E("", errs.Refused, "the options uid and gid need a driver that has the cluster key", nil).
			WithHint("leave them out, and change the owner of the files with chown")
	}
	if s.in.TokenFile == "" {
		return nil
	}
	// Unlike `mount`, this refuses a token for another drive.
	c := session.Config{Brief: true, Timeout: session.ReachTimeout}
	c.Drive, c.Path, c.Mode = o.Drive, "/", meta.ReadOnly
	if err := cli.Reach(ctx, s.in, &c.Target); err != nil {
		return err
	}
	return session.With(ctx, c, func(*fuseclient.Client) error { return nil })
}

// Mount implements docker.Mounter.
func (s separateDaemons) Mount(ctx context.Context, v *docker.Volume, _ meta.DriveInfo) (bool, error) {
	existed, o := s.mounts.Served(v.MountPoint), v.Options
	args := []string{
		"mount", "--json=false", "--allow-other", "--check-paths=false", "--path=" + o.Path,
		fmt.Sprint("--read-only=", o.Mode == meta.ReadOnly), fmt.Sprint("--append-only=", o.Mode == meta.AppendOnly),
		fmt.Sprint("--acl=", o.ACL), fmt.Sprint("--inotify=", !o.NoInotify),
	}
	for _, flag := range s.in.Flags {
		if len(flag.Texts) > 0 && slices.Contains([]string{"data", "servers", "token-file"}, flag.Name) {
			args = append(args, "--"+flag.Name+"="+flag.Texts[len(flag.Texts)-1])
		}
	}
	var printed strings.Builder
	child := cli.Input{Env: s.in.Env, Stderr: &printed}
	if err := child.RunSelf(ctx, append(args, "--", v.Drive, v.MountPoint)...); err != nil {
		return false, fmt.Errorf("%s (%w)", joinLines(printed.String()), err)
	}
	return existed, nil
}

// Flush implements docker.Mounter.
func (s separateDaemons) Flush(ctx context.Context, v *docker.Volume) error {
	return s.mounts.Sync(ctx, v.MountPoint)
}

// Unmount implements docker.Mounter.
func (s separateDaemons) Unmount(ctx context.Context, v *docker.Volume) error {
	if _, err := s.mounts.Umount(ctx, v.MountPoint, mountd.Lazy); err != nil && !errs.Is(err, errs.NotExist) {
		return err
	}
	return v.RemoveMountPoint()
}
