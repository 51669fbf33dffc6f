// Package attach makes volumes usable on this host: as an ext4 mount, a loop device
// or an NBD socket. Each attached volume has a daemon of its own (Host.Serve).
//
// A Host's directory holds, for each volume, files named WORKSPACE.NAME plus:
//
//	.json  the Attachment, written before the volume is acquired
//	.lock  locked by the daemon while it runs
//	.sock  the daemon's control socket
//	.img   the FUSE file behind the loop device
//	.token the daemon's credential, which takes the place of the cluster key
//	.start locked by Attach
//
// A .json file whose lock is free was left by a crash. The next attach or detach
// removes the remains and releases the volume with the token in that file.
//
// This package is not a supported API.
package attach

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"agentdrive/internal/atomicfile"
	"agentdrive/internal/daemon"
	"agentdrive/internal/daemon/background"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/volumes"
)

// Request says how to attach a volume. With neither Dir nor Socket it is attached
// as a raw loop device.
type Request struct {
	volumes.Ref
	Dir      string `json:"dir,omitempty"`    // ext4 mount point; absolute, without symlinks
	Socket   string `json:"socket,omitempty"` // path of an NBD socket; absolute
	ReadOnly bool   `json:"read_only,omitempty"`
	Steal    bool   `json:"steal,omitempty"`
	// Tenant names the workload that Dir is mounted for, such as "sandbox:web".
	Tenant string `json:"tenant,omitempty"`
}

// Attachment is a volume that is attached to this host.
type Attachment struct {
	Request
	Device string       `json:"device,omitempty"` // the loop device
	Pid    int          `json:"pid"`              // of the daemon; 0 if it has died
	Token  meta.TokenID `json:"token"`
	// Group is the process group of the daemon and its keeper, or 0 in the foreground.
	Group int `json:"group,omitempty"`
}

// Host manages the volumes that are attached through one data directory.
type Host struct {
	Dir string // absolute, without symlinks
	// Catalog may be nil for Detach. The volume of a dead daemon then keeps its
	// holder until the next attach or detach.
	Catalog *volumes.Catalog
	// Daemon starts a process that calls Serve. Attach appends one argument, the
	// Request as JSON.
	Daemon background.Spec
	// KeylessArgs, if set, replace Daemon.Args when Attach has acquired the volume
	// itself. The daemon's Catalog then has the HolderToken instead of the key.
	KeylessArgs []string
	// ShutDownArgs make this process's program call ShutDown with two further arguments.
	// Without them, the users of a fenced or disconnected volume still read its cached data.
	ShutDownArgs []string
	// Holder keeps what Serve has attached for the next daemon. It may be nil.
	Holder *keeper.Link
}

func (h *Host) file(ref volumes.Ref, suffix string) string {
	return filepath.Join(h.Dir, ref.Workspace+"."+ref.Name+suffix)
}

func (h *Host) save(a Attachment) error {
	b, err := json.Marshal(a)
	if err != nil {
		return err
	}
	return atomicfile.Write(h.file(a.Ref, ".json"), b)
}

// Get returns errs.NotExist for a volume that is not attached here.
func (h *Host) Get(ref volumes.Ref) (Attachment, error) {
	var a Attachment
	if err := ref.Check(); err != nil {
		return a, err
	}
	err := atomicfile.ReadJSON("volume", h.file(ref, ".json"), &a, "")
	if errs.Is(err, errs.NotExist) {
		return a, errs.E("", errs.NotExist, fmt.Sprintf("volume %s is not attached through %s", ref.Name, h.Dir), nil).
			WithHint("`agentdrive volume get` names its holder; detach it on that host, with the same --data")
	} else if err != nil {
		return a, err
	}
	pid, held, err := lockfile.Held(h.file(ref, ".lock"))
	if group, groupErr := syscall.Getpgid(pid); held && pid != 0 && groupErr == nil && group == a.Group {
		a.Pid = pid // a successor may have taken over
	} else if !held || pid != a.Pid {
		a.Pid = 0
	}
	return a, err
}

// List returns all attachments, including those whose daemon has died.
func (h *Host) List() ([]Attachment, error) {
	entries, err := os.ReadDir(h.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	var all []Attachment
	for _, e := range entries {
		parts := strings.Split(e.Name(), ".")
		if len(parts) != 3 || parts[2] != "json" {
			continue
		}
		if a, err := h.Get(volumes.Ref{Workspace: parts[0], Name: parts[1]}); err == nil {
			all = append(all, a)
		} else if !errs.Is(err, errs.NotExist) {
			return nil, err
		}
	}
	return all, nil
}

// Attach starts a daemon and returns when the volume is usable. Repeating a request
// returns the existing attachment if that still works, and mounts it again if needed.
func (h *Host) Attach(ctx context.Context, r Request) (Attachment, error) {
	if err := r.Check(); err != nil {
		return Attachment{}, err
	}
	if err := os.MkdirAll(h.Dir, 0o700); err != nil {
		return Attachment{}, err
	}
	starting, err := lockfile.Wait(ctx, h.file(r.Ref, ".start"))
	if err != nil {
		return Attachment{}, errs.E("", errs.Busy, "volume "+r.Name+" is being attached by another process", err)
	}
	defer starting.Close()
	if a, err := h.Get(r.Ref); err == nil && a.Pid != 0 && a.Request == r && !r.Steal {
		if attached, err := h.reattach(ctx, a); attached || err != nil {
			return a, err
		}
	}
	if err := h.start(ctx, r); err != nil {
		return Attachment{}, err
	}
	return h.Get(r.Ref)
}

// Check returns nil if the volume's daemon is serving and its disk has not failed.
func (h *Host) Check(ctx context.Context, ref volumes.Ref) error {
	return h.call(ctx, ref, opCheck, nil, nil)
}

// errDied can follow a Get that found the daemon alive: its keeper holds the lock a moment longer.
var errDied = errs.E("", errs.Unavailable, "the volume's daemon has died", nil).WithHint("detach the volume and attach it again")

// call waits for the next daemon if the keeper is replacing one.
func (h *Host) call(ctx context.Context, ref volumes.Ref, op string, args *stopOptions, result *string) error {
	for deadline := time.Now().Add(forceTimeout); ; time.Sleep(10 * time.Millisecond) {
		err := ctl.Call(ctx, h.file(ref, ".sock"), op, args, &result)
		if !errs.Is(err, errs.Unavailable) || time.Now().After(deadline) || ctx.Err() != nil {
			return err
		}
		if a, getErr := h.Get(ref); getErr == nil && a.Pid == 0 {
			return errDied
		} else if getErr != nil || a.Group == 0 {
			return err
		}
	}
}

// Restart replaces a volume's daemon by one that runs program. The volume stays in use.
func (h *Host) Restart(ctx context.Context, ref volumes.Ref, program string) error {
	return h.files(ref).Restart(ctx, program)
}

func (h *Host) files(ref volumes.Ref) daemon.Files { return daemon.FilesAt(h.file(ref, ".")) }

// DetachMode says what Detach does if a volume cannot be detached cleanly.
type DetachMode uint8

// Modes of Detach.
const (
	// Clean fails with errs.Busy and leaves the volume attached.
	Clean DetachMode = iota
	// EvenIfBusy flushes, then disconnects the volume from its users.
	EvenIfBusy
	// Force also gives up on the flush, and on releasing the volume, after
	// forceTimeout.
	Force
)

const forceTimeout = 10 * time.Second

// Detach flushes, unmounts and releases a volume. If it could not be unmounted
// cleanly, unclean says why: the volume is then like a disk after a power cut.
func (h *Host) Detach(ctx context.Context, ref volumes.Ref, mode DetachMode) (unclean string, err error) {
	a, err := h.Get(ref)
	if err != nil {
		return "", err
	}
	step := func() (context.Context, context.CancelFunc) {
		if mode == Force {
			return context.WithTimeout(ctx, forceTimeout)
		}
		return context.WithCancel(ctx)
	}
	unclean = "its daemon had died"
	if a.Pid != 0 {
		call, cancel := step()
		defer cancel()
		// A container that has copied a node's mounts must not keep a workload's volume there.
		o := &stopOptions{IgnoreCopies: mode != Clean || a.Tenant != "", EvenIfBusy: mode != Clean}
		if err := h.call(call, ref, opDetach, o, &unclean); err != nil && !errors.Is(err, errDied) {
			if mode == Clean || mode == EvenIfBusy && !errs.Is(err, errs.Busy) {
				return "", err
			}
			unclean = err.Error()
			if err := h.killDaemon(ref); err != nil {
				return "", err
			}
		}
	}
	lock, err := lockfile.Wait(ctx, h.file(ref, ".lock"))
	if err != nil {
		return unclean, err
	}
	defer lock.Close()
	release, cancel := step()
	defer cancel()
	if err := h.cleanUp(release, ref); err != nil && (mode != Force || release.Err() == nil) {
		return unclean, err
	} else if err != nil {
		unclean += "; the servers do not answer, so this host remains its holder until it is detached again"
	}
	return unclean, nil
}

func (h *Host) killDaemon(ref volumes.Ref) error {
	a, err := h.Get(ref)
	if err == nil && a.Pid != 0 {
		err = syscall.Kill(cmp.Or(-a.Group, a.Pid), syscall.SIGKILL)
	}
	if errs.Is(err, errs.NotExist) || errors.Is(err, syscall.ESRCH) {
		return nil
	}
	return err
}

// cleanUp removes whatever is left of an attachment, and releases the volume. The
// caller holds the volume's lock.
func (h *Host) cleanUp(ctx context.Context, ref volumes.Ref) error {
	a, err := h.Get(ref)
	if errs.Is(err, errs.NotExist) {
		return nil
	} else if err != nil {
		return err
	}
	thaw(a.Device, a.Dir)
	_ = h.shutDown(a) // for its remaining users; it fails if the filesystem has left a.Dir
	if err := removeLoop(h.file(ref, ".img"), a.Dir); err != nil || h.Catalog == nil {
		return err
	}
	if err := h.Catalog.Release(ctx, ref, a.Token); err != nil {
		return err
	}
	return errors.Join(os.RemoveAll(h.file(ref, ".sock")), os.RemoveAll(h.file(ref, ".token")), os.Remove(h.file(ref, ".json")))
}

// Forget removes the lock files of a detached volume. That is safe only if nobody
// can attach a volume of that name at the same time.
func (h *Host) Forget(ref volumes.Ref) error {
	return errors.Join(os.RemoveAll(h.file(ref, ".lock")), os.RemoveAll(h.file(ref, ".start")))
}
