package oci

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/internal/worker"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/egress"
	"agentdrive/controlplane/node/internal/thread"
	"agentdrive/controlplane/node/network"
	"agentdrive/internal/errs"
	"agentdrive/internal/keylock"
	"agentdrive/internal/lazyregexp"
	"agentdrive/internal/trust"
)

// Images is where root filesystems come from; package image has them.
type Images interface {
	// Use returns an image and its EROFS file, kept until Release(user).
	Use(ref, user string) (node.Image, string, error)
	Release(user string) error
}

// Config is what a Runtime is made of.
type Config struct {
	Dir    string // of the sandboxes' records, for this runtime alone
	Images Images
	// Program is a static binary that runs as the first process of each
	// sandbox, with Args, as root of the sandbox, in the image's WorkingDir. It
	// serves the sandbox's API on the listening socket that it finds open as
	// file descriptor ListenFD. The file must not change while sandboxes run:
	// replace it by rename.
	Program string
	Args    []string
	// Inside is a directory that all sandboxes see as node.InsideDir; "": none. It
	// must stay the same one while they run.
	Inside string
	// Network connects sandboxes; nil leaves them with a loopback only, and
	// NoNetwork says why.
	Network   *network.Network
	NoNetwork string
	// Egress applies the network rules of sandboxes; nil refuses them.
	Egress *egress.Proxy
	// Env is the default environment of every sandbox; its image and Spec override it.
	Env []node.Env
	// NoNetAdmin refuses sandboxes with node.Spec.NetAdmin, and withholds raw sockets from the others.
	NoNetAdmin bool
	// AllowNested accepts containers with node.NestedLabel. Virtual machines need no permission.
	AllowNested bool
	// GVisor starts sandboxes with runsc. Toolboxes still use runc.
	GVisor bool
	// VM, unless nil, starts sandboxes in virtual machines. It needs Inside.
	VM       *VMConfig
	Memories node.StateStore // of hibernated sandboxes; nil: no hibernation
	// Key and Servers replace and revoke the drive tokens of guests. Without a Key,
	// that is left to a later process.
	Key     *trust.Key
	Servers []string
	Log     *slog.Logger // nil: the default
}

// ListenFD is the descriptor of the API's listening socket in a sandbox.
const ListenFD = node.ListenFD

// Runtime implements node.Runtime.
type Runtime struct {
	cfg          Config
	runc         string // path
	runcReadsIDs bool   // see readsIDs
	runsc        string // path; "" unless cfg.GVisor
	runscFlags   []string
	controllers  []string // see limits
	weaker       []string // about this host
	lock         *os.File
	lowers       *lowers
	tokens       *guestTokens
	warmPools    warmPools
	rules        sync.Map    // virtual machine to its *node.Egress, for Revive
	clocks       sync.Map    // virtual machine to the time of its last SyncClock
	machineType  string      // of new virtual machines
	rootMounts   atomic.Bool // CheckRoot has succeeded

	busy keylock.Locks[string] // sandboxes that are being started or deleted
}

var _ node.Runtime = (*Runtime)(nil)

// New opens the runtime in cfg.Dir and erases what a process that died left
// half made. errs.Unsupported says why this host cannot run sandboxes;
// errs.Locked that another process has the directory.
func New(ctx context.Context, cfg Config) (*Runtime, error) {
	if os.Geteuid() != 0 {
		return nil, errs.E("sandbox.open", errs.Unsupported, "sandboxes need root", nil).
			WithHint("run as root; drives work without root")
	}
	r := new(Runtime)
	if err := r.findRunc(ctx); err != nil {
		return nil, err
	}
	controllers, weaker, err := hostCgroups()
	if err != nil {
		return nil, err
	}
	switch {
	case cfg.VM != nil && cfg.VM.Pod != nil: // each has its own network
	case cfg.Network == nil:
		weaker = append(weaker, "no network: "+cfg.NoNetwork)
	}
	if cfg.Dir, err = filepath.Abs(cfg.Dir); err != nil {
		return nil, errs.E("sandbox.open", errs.IO, "", err)
	}
	r.cfg, r.controllers, r.weaker = cfg, controllers, weaker
	r.warmPools.Runtime = r
	r.cfg.Log, r.tokens = cmp.Or(cfg.Log, slog.Default()), newGuestTokens(r)
	if cfg.GVisor {
		if r.runsc, r.runscFlags, err = findRunsc(ctx); err != nil {
			return nil, err
		}
	}
	if err := os.MkdirAll(r.path(""), 0o700); err != nil {
		return nil, errs.E("sandbox.open", errs.IO, "", err)
	}
	if r.lock, err = os.OpenFile(filepath.Join(cfg.Dir, "lock"), os.O_CREATE|os.O_RDWR, 0o600); err != nil {
		return nil, errs.E("sandbox.open", errs.IO, "", err)
	}
	if err := unix.Flock(int(r.lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return nil, errs.E("sandbox.open", errs.Locked, cfg.Dir+" is in use by another agent", errors.Join(err, r.lock.Close()))
	}
	r.lowers, err = newLowers([]string{cfg.Dir, cfg.Program, r.runc, r.runsc, cfg.Inside}, []string{filepath.Dir(cfg.Program), cfg.Inside})
	if err == nil && cfg.VM != nil {
		err = r.writeBootFiles(ctx)
	}
	if err == nil {
		err = r.recover(ctx)
	}
	if err == nil {
		err = r.tokens.resume()
	}
	if err != nil {
		return nil, errors.Join(err, r.Close())
	}
	return r, nil
}

// recover erases sandboxes whose start never came to its end.
func (r *Runtime) recover(ctx context.Context) error {
	ids, err := r.ids()
	if err != nil {
		return err
	}
	for _, id := range ids {
		rec, err := r.read(id)
		if err == nil && rec.VM != nil && rec.VM.Revived && !rec.VM.Paused { // its workload may have run since
			rec.VM.Revived = false
			if err := r.write(rec); err != nil {
				return err
			}
		}
		if err == nil && rec.VM != nil && !rec.VM.Adopting && (rec.VM.WasAwake || !rec.VM.Paused) { // not in standby
			_ = r.unpause(&rec) // otherwise the next request reports why
		}
		if err == nil && rec.hibernated() { // it may have been on its way in or out
			if err := r.vacate(ctx, id, slotOf(r.path(id))); err != nil {
				return err
			}
		}
		if err == nil && rec.Phase != node.Starting {
			if err := r.endPause(id); err != nil {
				return err
			}
			continue
		}
		if err != nil {
			rec.Slot = slotOf(r.path(id))
		}
		if err := r.erase(ctx, id, rec); err != nil {
			return err
		}
	}
	return nil
}

// Close lets go of the directory. Sandboxes go on.
func (r *Runtime) Close() error {
	r.tokens.close()
	var err error
	if r.lowers != nil {
		err = r.lowers.close()
	}
	removeParents()
	return errors.Join(err, r.lock.Close())
}

// begin waits until nobody else starts or deletes the sandbox, and keeps others
// away until end.
func (r *Runtime) begin(ctx context.Context, id string) (end func(), err error) {
	if end, err = r.busy.Lock(ctx, id); err != nil {
		return nil, errs.E("sandbox", errs.Canceled, id, err)
	}
	return end, nil
}

var (
	validID   = regexp.MustCompile(`^[a-z0-9][a-z0-9-]{0,39}$`)
	validName = lazyregexp.New(`^[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?$`)
)

// minMemory is what the server inside needs beside any work, in MiB.
const minMemory = 64

func (r *Runtime) check(s node.Spec) error {
	switch {
	case !validID.MatchString(s.ID):
		return errs.E("sandbox.start", errs.Invalid, "bad id "+s.ID, nil).WithHint("lower-case letters, digits and -, at most 40")
	case !validName().MatchString(s.Name):
		return errs.E("sandbox.start", errs.Invalid, "bad name "+s.Name, nil).WithHint("letters, digits and -, at most 63")
	case s.MemoryMiB < minMemory:
		return errs.E("sandbox.start", errs.Invalid, "too little memory", nil).WithHint("request at least 64 MiB")
	case s.NetAdmin && r.cfg.NoNetAdmin:
		return errs.E("sandbox.start", errs.Unsupported, "network administration is disabled on this host (--no-net-admin); do not enable iptables or tun", nil)
	case s.NetAdmin && r.cfg.GVisor:
		return errs.E("sandbox.start", errs.Unsupported, "sandboxes under gVisor cannot administer their network; do not enable iptables or tun", nil)
	case s.NetAdmin && r.cfg.VM != nil:
		return errs.E("sandbox.start", errs.Unsupported, "virtual machines lack the kernel modules for iptables and tun; do not enable those", nil)
	case s.Nested() && r.cfg.GVisor:
		return errs.E("sandbox.start", errs.Unsupported, "sandboxes under gVisor cannot be nested; remove --nested, or the label "+node.NestedLabel, nil)
	case s.Nested() && r.cfg.VM == nil && !r.cfg.AllowNested:
		return errs.E("sandbox.start", errs.Unsupported,
			"nested sandboxes expose more of the host kernel, so the operator must allow them with `agentdrive up --allow-nested`", nil)
	case s.Isolation == node.IsolationVM && r.cfg.VM != nil:
	case s.Isolation != "" && s.Isolation != node.IsolationContainer && (s.Isolation != node.IsolationGVisor || !r.cfg.GVisor):
		return errs.E("sandbox.start", errs.Unsupported, "unsupported isolation level "+string(s.Isolation), nil).
			WithHint("request container, or omit it for the strongest available")
	}
	return nil
}

// Start implements node.Runtime. When it fails nothing is left of the sandbox.
func (r *Runtime) Start(ctx context.Context, s node.Spec) (node.State, error) {
	if err := r.check(s); err != nil {
		return node.State{}, err
	}
	end, err := r.begin(ctx, s.ID)
	if err != nil {
		return node.State{}, err
	}
	defer end()
	if rec, err := r.read(s.ID); err == nil {
		return r.state(rec), nil
	} else if !errors.Is(err, fs.ErrNotExist) {
		return node.State{}, err
	}
	rec := record{ID: s.ID, Phase: node.Starting, Slot: -1}
	if err := r.start(ctx, s, &rec); err != nil {
		// What is half made goes also when the caller has gone.
		return node.State{}, errors.Join(err, r.erase(context.WithoutCancel(ctx), s.ID, rec))
	}
	return r.state(rec), nil
}

func (r *Runtime) start(ctx context.Context, s node.Spec, rec *record) error {
	if err := os.MkdirAll(r.path(s.ID), 0o700); err != nil {
		return errs.E("sandbox.start", errs.IO, "", err)
	}
	img, file, err := r.useImage(s)
	if err != nil {
		return err
	}
	l := launch{r: r, spec: s, image: img, gvisor: r.cfg.GVisor, warm: rec.Spare != ""}
	pooled, err := l.takeWarm(rec)
	if err == nil && !pooled {
		rec.Slot, err = claimSlot(r.path(s.ID))
	}
	if err != nil {
		return err
	}
	if err := r.write(*rec); err != nil { // tells the next agent what to erase
		return err
	}
	if r.cfg.VM != nil {
		return r.startVM(ctx, s, rec, img, file)
	}
	lower, weaker, err := r.lowers.use(s.ID, img.Digest, file)
	if err != nil {
		return err
	}
	l.slot, l.lower = rec.Slot, lower
	defer func() {
		if l.log != nil {
			l.log.Close()
		}
	}()
	err = thread.Run(func() error {
		if pooled {
			return l.resume(ctx, *rec)
		}
		return l.run(ctx)
	})
	if err != nil {
		return err
	}
	rec.PID, rec.Born, rec.Started = l.pid, l.born, time.Now().UTC()
	rec.Weaker = append(slices.Clone(r.weaker), weaker...)
	if s.NetAdmin {
		rec.Weaker = append(rec.Weaker, netAdminNote)
	}
	if s.Nested() {
		rec.Weaker = append(rec.Weaker, nestedNote)
	}
	rec.Gofer = l.gofer
	rec.Image, rec.Upper = img, l.upper
	if l.gvisor {
		rec.Weaker = append(rec.Weaker, gvisorNote)
	}
	if l.warm {
		return nil
	}
	rec.Phase = node.Running
	defer worker.ReleaseAfter(ctx, 200*time.Millisecond)() // it may be waiting for its ready port
	if err := r.healthy(ctx, *rec); err != nil {
		return l.failure("its API server is not responding", err)
	}
	return r.write(*rec)
}

// useImage resolves the image of s among those that its workspace may use.
func (r *Runtime) useImage(s node.Spec) (node.Image, string, error) {
	if s.From != nil {
		return r.useSavedImage(s)
	}
	for _, ref := range node.ImageCandidates(s.Workspace, s.Image) {
		if img, file, err := r.cfg.Images.Use(ref, s.ID); !errs.Is(err, errs.NotExist) {
			return img, file, err
		}
	}
	return node.Image{}, "", errNoImage(s.Image)
}

func errNoImage(name string) error {
	return errs.E("sandbox.start", errs.NotExist, "no image "+name+" on this host", nil).
		WithHint("add it with `agentdrive image build-base`, `image pull` or `image import`")
}

// Delete implements node.Runtime.
func (r *Runtime) Delete(ctx context.Context, id string) error {
	if !validID.MatchString(id) {
		return nil // cannot exist
	}
	end, err := r.begin(ctx, id)
	if err != nil {
		return err
	}
	defer end()
	rec, err := r.read(id)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	r.halt(ctx, rec)
	return r.erase(ctx, id, rec)
}

// vacate ends a sandbox's processes and frees its network and slot.
func (r *Runtime) vacate(ctx context.Context, id string, slot int) error {
	container := r.containerOf(id)
	// This is all that `runc delete` does here, without its process and its 100 ms polls.
	if err := emptyCgroups(ctx, r.cfg.cgroupOf(container)); err != nil {
		return err
	}
	if err := os.RemoveAll(filepath.Join(r.runcRoot(), container)); err != nil {
		return errs.E("sandbox.delete", errs.IO, "", err)
	}
	if r.cfg.Egress != nil {
		r.cfg.Egress.Remove(id)
	}
	if r.cfg.Network != nil && slot >= 0 {
		if err := r.cfg.Network.Detach(slot); err != nil {
			return err
		}
	}
	return freeSlot(slot, r.path(id))
}

// erase ends a sandbox, whole or half made, and takes away all it had. It can be
// repeated when it fails: the record goes last.
func (r *Runtime) erase(ctx context.Context, id string, rec record) error {
	if owner, err := os.Readlink(slotPath(rec.Slot)); err == nil && owner != r.path(id) {
		rec.Slot = -1 // another sandbox has it since a reboot or an earlier attempt
	}
	if err := r.vacate(ctx, id, rec.Slot); err != nil {
		return err
	}
	r.rules.Delete(id)
	r.clocks.Delete(id)
	if rec.VM != nil && rec.VM.Stored && r.cfg.Memories != nil {
		if err := r.cfg.Memories.Delete(ctx, id); err != nil {
			return err
		}
	}
	r.lowers.release(id, r.cfg.Log)
	if err := r.cfg.Images.Release(id); err != nil {
		return err
	}
	if err := os.RemoveAll(r.path(id)); err != nil {
		return errs.E("sandbox.delete", errs.IO, "", err)
	}
	r.tokens.revokeSoon(id) // a hibernated guest has no process to watch
	return nil
}

// List implements node.Runtime.
func (r *Runtime) List(ctx context.Context) ([]node.State, error) {
	ids, err := r.ids()
	if err != nil {
		return nil, err
	}
	states := make([]node.State, 0, len(ids))
	for _, id := range ids {
		if ctx.Err() != nil {
			return nil, errs.E("sandbox.list", errs.Canceled, "", ctx.Err())
		}
		rec, err := r.read(id)
		if errors.Is(err, fs.ErrNotExist) || strings.HasPrefix(id, toolboxPrefix) || strings.HasPrefix(rec.ID, warmPrefix) {
			continue // being made or deleted, or not a sandbox
		}
		if err != nil {
			return nil, err
		}
		state := r.state(rec)
		state.OOMKills = oomKills(rec.container())
		states = append(states, state)
	}
	return states, nil
}

// Find implements node.Finder.
func (r *Runtime) Find(id string) (node.State, error) {
	if !validID.MatchString(id) {
		return node.State{}, errs.E("sandbox", errs.NotExist, "no sandbox "+id, nil)
	}
	rec, err := r.read(id)
	if errors.Is(err, fs.ErrNotExist) {
		return node.State{}, errs.E("sandbox", errs.NotExist, "no sandbox "+id, nil)
	}
	return r.state(rec), err
}

// Dial implements node.Runtime.
func (r *Runtime) Dial(ctx context.Context, id string) (net.Conn, error) {
	if !validID.MatchString(id) {
		return nil, errs.E("sandbox.dial", errs.NotExist, "no sandbox "+id, nil)
	}
	rec, err := r.read(id)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errs.E("sandbox.dial", errs.NotExist, "no sandbox "+id, nil)
	}
	if err != nil {
		return nil, err
	}
	if s := r.state(rec); s.Phase != node.Running {
		return nil, errs.E("sandbox.dial", errs.Unavailable, id+" is "+string(s.Phase)+": "+s.Reason, nil)
	}
	return r.dial(ctx, rec)
}
