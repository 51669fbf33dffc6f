package oci

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/internal/layer"
	"agentdrive/internal/errs"
)

var _ node.Saver = (*Runtime)(nil)

// upperHandle locates the upper layer of a sandbox's root, to which no path leads once it runs.
type upperHandle struct {
	OnVolume bool // it is saved with the other volumes
	Device   uint64
	Type     int32
	Bytes    []byte // see name_to_handle_at(2)
}

// Save implements node.Saver. The drive tokens in saved memory are revoked when it returns,
// or with last when the sandbox ends.
func (r *Runtime) Save(ctx context.Context, id string, w io.Writer, last bool, paused func() error) (_ node.Saved, err error) {
	defer func() { // once the sandbox continues
		if err == nil && !last {
			err = r.tokens.revoke(ctx, id)
		}
		if err != nil {
			r.tokens.revokeSoon(id)
		}
	}()
	end, err := r.begin(ctx, id)
	if err != nil {
		return node.Saved{}, err
	}
	defer end()
	rec, err := r.read(id)
	if err != nil || r.state(rec).Phase != node.Running || r.pausedForSave(rec) {
		return node.Saved{}, errs.E("sandbox.save", errs.Busy, "the sandbox is not running", err)
	}
	defer func() {
		if err != nil || !last {
			err = errors.Join(err, r.continueSaved(&rec))
		}
	}()
	saved := node.Saved{Image: rec.Image.Digest, Config: rec.Image, Memory: rec.VM != nil}
	if !saved.Memory {
		return saved, r.saveFiles(ctx, rec, w, paused)
	}
	if err := r.saveVM(ctx, &rec, w, paused); err != nil || last {
		return saved, err
	}
	return saved, r.tokens.replace(ctx, &rec)
}

// Continue implements node.Saver.
func (r *Runtime) Continue(id string) error {
	end, err := r.begin(context.Background(), id)
	if err != nil {
		return err
	}
	defer end()
	rec, err := r.read(id)
	if err != nil || !r.pausedForSave(rec) {
		return err
	}
	return r.continueSaved(&rec)
}

func (r *Runtime) pausedForSave(rec record) bool {
	if rec.VM != nil {
		return rec.VM.Paused && rec.VM.WasAwake
	}
	return exists(r.pauseMarker(rec.ID))
}

func (r *Runtime) continueSaved(rec *record) error {
	if rec.VM != nil {
		return r.unpause(rec)
	}
	return r.endPause(rec.ID)
}

// CheckSaved implements node.Saver.
func (r *Runtime) CheckSaved(s node.Saved) error {
	if !s.Memory && r.cfg.VM != nil {
		return errs.E("", errs.Unsupported, "the saved state is that of a container", nil).WithHint("start with --sandbox-runtime runc")
	}
	if s.Memory && r.cfg.VM == nil {
		return errs.E("", errs.Unsupported, "the saved state is that of a virtual machine", nil).WithHint("start with --sandbox-runtime vm")
	}
	return nil
}

func (r *Runtime) saveFiles(ctx context.Context, rec record, w io.Writer, paused func() error) error {
	if !r.CanFreeze() {
		return errs.E("sandbox.save", errs.Unsupported, "this host cannot pause a sandbox to save it, because it has no cgroup v2", nil)
	}
	if err := r.beginPause(ctx, rec.ID); err != nil {
		return err
	}
	if err := paused(); err != nil || rec.Upper.OnVolume {
		return err
	}
	upper, err := rec.Upper.open(rec.PID)
	if err != nil {
		return err
	}
	defer upper.Close()
	return layer.Write(ctx, w, fmt.Sprint("/proc/self/fd/", upper.Fd()), uint32(firstID+rec.Slot*idsEach))
}

// pauseMarker tells the next process that a sandbox is frozen for Save, not in standby.
func (r *Runtime) pauseMarker(id string) string { return filepath.Join(r.path(id), "saving") }

func (r *Runtime) beginPause(ctx context.Context, id string) error {
	if err := os.WriteFile(r.pauseMarker(id), nil, 0o600); err != nil {
		return err
	}
	return freezerOf(r.containerOf(id)).Pause(ctx)
}

func (r *Runtime) endPause(id string) error {
	if !exists(r.pauseMarker(id)) {
		return nil
	}
	if err := r.Thaw(id); err != nil {
		return err
	}
	return os.Remove(r.pauseMarker(id))
}

// open needs any open file of the same tmpfs, and takes the log of the first process.
func (h upperHandle) open(pid int) (*os.File, error) {
	links, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid)) // the pattern is valid
	for _, link := range links {
		var stat unix.Stat_t
		if target, _ := os.Readlink(link); filepath.Base(target) != "log" || unix.Stat(link, &stat) != nil || stat.Dev != h.Device {
			continue
		}
		log, err := os.Open(link)
		if err != nil {
			return nil, err
		}
		fd, err := unix.OpenByHandleAt(int(log.Fd()), unix.NewFileHandle(h.Type, h.Bytes), unix.O_DIRECTORY|unix.O_CLOEXEC)
		log.Close()
		if err != nil {
			return nil, errs.E("sandbox.save", errs.Unsupported, "this host cannot read a sandbox's files: open_by_handle_at: "+err.Error(), nil)
		}
		return os.NewFile(uintptr(fd), "upper"), nil
	}
	return nil, errs.E("sandbox.save", errs.Unsupported, "the sandbox's files cannot be read, probably because an older release started it", nil).
		WithHint("create it again")
}

func (r *Runtime) useSavedImage(s node.Spec) (node.Image, string, error) {
	images, ok := r.cfg.Images.(node.ImageRetainer)
	if !ok {
		return node.Image{}, "", errs.E("sandbox.start", errs.Unsupported, "this host keeps no images for saved sandboxes", nil)
	}
	if err := r.CheckSaved(s.From.Saved); err != nil {
		return node.Image{}, "", err
	}
	file, err := images.Retain(s.From.Image, s.ID)
	return s.From.Config, file, err
}

// fillUpper notes where the upper layer is, and restores saved files into it.
func (l *launch) fillUpper(ctx context.Context, dir string) error {
	if slices.ContainsFunc(l.spec.Volumes, func(v node.VolumeMount) bool { return v.MountPath == "/" }) {
		l.upper.OnVolume = true
		return nil
	}
	var stat unix.Stat_t
	if h, _, err := unix.NameToHandleAt(unix.AT_FDCWD, dir, 0); err == nil && unix.Stat(dir, &stat) == nil { // otherwise only Save fails
		l.upper = upperHandle{Device: stat.Dev, Type: h.Type(), Bytes: h.Bytes()}
	}
	if l.spec.From == nil {
		return nil
	}
	return l.spec.From.Read(ctx, func(r io.Reader) error { return layer.Restore(ctx, r, dir, uint32(l.firstID())) })
}
