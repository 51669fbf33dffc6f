package oci

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/image"
	"agentdrive/controlplane/node/internal/loop"
	"agentdrive/controlplane/node/internal/thread"
	"agentdrive/internal/errs"
)

const probeMemoryMiB = 64

// CheckRoot mounts the root of a sandbox from an empty image. Once that has worked, it is not tried again.
func (r *Runtime) CheckRoot(ctx context.Context) error {
	if r.rootMounts.Load() {
		return nil
	}
	_, err := withProbeRoot(ctx, r.cfg.Dir, func(string, string, *namespaces) error { return nil })
	r.rootMounts.Store(err == nil)
	return err
}

// CheckSandbox has runc create a sandbox from an empty image in a new directory in parent, and
// removes it before it runs. It needs no Runtime. usesLoop tells how the image was mounted.
func CheckSandbox(ctx context.Context, parent string) (usesLoop bool, err error) {
	return withProbeRoot(ctx, parent, func(dir, root string, spaces *namespaces) (err error) {
		r := &Runtime{cfg: Config{Dir: dir, Program: filepath.Join(stage, "program")}}
		if err := r.findRunc(ctx); err != nil {
			return err
		}
		if r.controllers, _, err = hostCgroups(); err != nil {
			return err
		}
		l := &launch{r: r, spec: node.Spec{ID: "probe-" + strings.ToLower(rand.Text()), Name: "probe", MemoryMiB: probeMemoryMiB}}
		return l.createAndDelete(ctx, dir, root, spaces)
	})
}

func (l *launch) createAndDelete(ctx context.Context, bundle, root string, spaces *namespaces) error {
	config, err := l.config(root, spaces)
	if err != nil {
		return err
	}
	text, err := json.Marshal(config)
	if err != nil {
		return err
	}
	output, err := os.Create(filepath.Join(bundle, "output")) // the container would keep a pipe open
	if err != nil {
		return err
	}
	defer output.Close()
	if err := errors.Join(os.WriteFile(l.r.cfg.Program, nil, 0o755), os.WriteFile(filepath.Join(bundle, "config.json"), text, 0o600)); err != nil {
		return err
	}
	state := filepath.Join(stage, "runc")
	create := exec.CommandContext(ctx, l.r.runc, "--root", state, "create", "--bundle", bundle, l.spec.ID)
	create.Stderr = output
	err = create.Run()
	deleted := exec.Command(l.r.runc, "--root", state, "delete", "--force", l.spec.ID).Run()
	if err != nil {
		said, _ := os.ReadFile(output.Name()) // err says enough without it
		return errs.E("", errs.Unsupported, "runc cannot create a container: "+strings.TrimSpace(string(said)), err).
			WithHint("install runc 1.1 or newer, and keep " + cgroupRoot + " writable; a container needs --privileged")
	}
	return deleted
}

// withProbeRoot calls use with a new directory in parent and a sandbox's root, on a thread of thread.Run.
func withProbeRoot(ctx context.Context, parent string, use func(dir, root string, spaces *namespaces) error) (usesLoop bool, err error) {
	dir, err := os.MkdirTemp(parent, ".agentdrive-probe")
	if err != nil {
		return false, errs.E("", errs.IO, "", err).WithHint("make the data directory writable, and free some space there")
	}
	defer os.RemoveAll(dir)
	file := filepath.Join(dir, "image")
	if err := image.WriteEmpty(ctx, file); err != nil {
		return false, err
	}
	runc, _ := exec.LookPath("runc") // those who run it report that it is missing
	images, err := newLowers([]string{dir, runc}, nil)
	if err != nil {
		return false, err
	}
	defer images.close()
	lower, _, err := images.useFile("probe", "probe", file)
	if err != nil {
		return false, err
	}
	return images.loop, thread.Run(func() error {
		if err := images.enter(); err != nil {
			return err
		}
		unix.Umask(0o022) // of this thread only
		spaces, err := newNamespaces(firstID)
		if err != nil {
			return errNoNamespaces(err)
		}
		defer spaces.close()
		root, err := mountRoot(lower, spaces.user, firstID, probeMemoryMiB, nil, func(string) error { return nil })
		if err != nil {
			return err
		}
		return use(dir, root, spaces)
	})
}

// CheckLoop attaches a loop device, as volumes and builds do.
func CheckLoop() error {
	fd, err := unix.MemfdCreate("probe", unix.MFD_CLOEXEC)
	if err != nil {
		return err
	}
	file := os.NewFile(uintptr(fd), "probe")
	defer file.Close()
	device, err := loop.Attach(file, 0)
	if err != nil {
		return err
	}
	return device.Close()
}
