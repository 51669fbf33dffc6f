package csi

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	spec "github.com/container-storage-interface/spec/lib/go/csi"

	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/atomicfile"
	"agentdrive/internal/daemon/background"
	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

func drivePath(attributes map[string]string) (string, error) {
	p := attributes["drivePath"]
	if slices.Contains(strings.Split(p, "/"), "..") || strings.ContainsRune(p, 0) || len(p) >= meta.MaxPath {
		return "", errs.Invalidf("drivePath %.80q must be a path in the drive without ..", p)
	}
	return path.Clean("/" + p), nil
}

// dataDir is the --data directory of the daemon that serves one mount. It holds the
// token and the log, and is removed with the mount.
type dataDir string

func (d dataDir) registry() mountd.Registry {
	return mountd.Registry(filepath.Join(string(d), "mounts"))
}

func (d dataDir) logDir() string { return filepath.Join(string(d), "logs") }

func (d *driver) dataOf(dir string) dataDir { return dataDir(filepath.Join(d.Dir, mountd.Key(dir))) }

var podDir = regexp.MustCompile(`/pods/([^/]+)/volumes/`)

// authorOf names the pod by the target path, which the kubelet chooses. A user can set volume attributes.
func authorOf(dir, node string) string {
	if match := podDir.FindStringSubmatch(dir); match != nil {
		return "pod/" + match[1]
	}
	return fmt.Sprintf("host/%.250s", node)
}

func (d *driver) mountDrive(ctx context.Context, name, dir string, req *spec.NodePublishVolumeRequest) (err error) {
	// A misspelled drivePath must not give the pod the whole drive.
	if err := checkKeys("volume attribute", req.VolumeContext, "drivePath"); err != nil {
		return err
	}
	c := mountd.Config{Drive: name, Dir: dir, AllowOther: true, Strict: hasFlag(req.VolumeCapability, "strict"), ACL: hasFlag(req.VolumeCapability, "acl")}
	c.Inotify = !hasFlag(req.VolumeCapability, "noinotify")
	if c.Path, err = drivePath(req.VolumeContext); err != nil {
		return err
	}
	if req.Readonly || readOnly(req.VolumeCapability) {
		c.Mode = meta.ReadOnly
	} else if hasFlag(req.VolumeCapability, "append-only") {
		c.Mode = meta.AppendOnly
	}
	info, err := d.findDrive(ctx, name)
	if err != nil {
		return err
	}
	token, err := capability.Sign(d.Key, capability.Claims{
		Drive: info.ID, Group: info.Group, Path: c.Path, Mode: c.Mode, Labels: map[string]string{"csi-node": d.Node, meta.LabelAuthor: authorOf(dir, d.Node)},
	})
	if err != nil {
		return err
	}
	data := d.dataOf(dir)
	first := !exists(string(data))
	defer func() { // the kubelet unpublishes only if the call may have succeeded
		if _, mounted, mountErr := procfs.MountAt(dir); err != nil && first && !mounted && mountErr == nil && ctx.Err() == nil {
			err = errors.Join(err, os.RemoveAll(string(data)))
		}
	}()
	tokenFile := filepath.Join(string(data), "token")
	if err := errors.Join(os.MkdirAll(string(data.registry()), 0o700), os.MkdirAll(data.logDir(), 0o700)); err != nil {
		return err
	}
	if _, mounted, _ := procfs.MountAt(dir); !mounted || !exists(tokenFile) { // a running daemon keeps its own
		if err := atomicfile.Write(tokenFile, []byte(token)); err != nil {
			return err
		}
	}
	_, err = data.registry().Start(ctx, c, background.Spec{
		Launcher: d.Launcher, Log: filepath.Join(data.logDir(), "mount.log"), Env: []string{"PATH=" + os.Getenv("PATH")}, // without AGENTDRIVE_KEY
		Args: []string{
			"mount", "--foreground", "--ready-fd", strconv.Itoa(background.ReadyFD), "--data", string(data),
			"--servers", strings.Join(d.Servers, ","), "--token-file", tokenFile, "--path", c.Path, "--allow-other",
			"--read-only=" + strconv.FormatBool(c.Mode == meta.ReadOnly), "--append-only=" + strconv.FormatBool(c.Mode == meta.AppendOnly),
			"--cache-size", "0", // each mount has its own data directory, so the caches would add up
			"--strict=" + strconv.FormatBool(c.Strict), "--acl=" + strconv.FormatBool(c.ACL), "--inotify=" + strconv.FormatBool(c.Inotify), "--", name, dir,
		},
	})
	if errs.Is(err, errs.Busy) {
		return errs.E("", errs.Exist, err.Error(), nil)
	}
	return err
}

func exists(name string) bool {
	_, err := os.Lstat(name)
	return err == nil
}

// unmountDrive fails, and leaves the mount, while its writes cannot be flushed.
func (d *driver) unmountDrive(ctx context.Context, dir string) error {
	data := d.dataOf(dir)
	if !exists(string(data)) {
		return nil
	}
	out, err := data.registry().Umount(ctx, dir, mountd.Plain)
	if err := ignoreNotExist(err); err != nil {
		return err
	}
	if out.Dead {
		d.Log.Warn("the daemon of a mount had died; its unflushed writes are lost", "target", dir)
	}
	return os.RemoveAll(string(data))
}
