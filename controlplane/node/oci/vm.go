package oci

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/internal/qemu"
	"agentdrive/controlplane/node/internal/vminit"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/errs"
)

// VMConfig describes the virtual machines of new sandboxes.
type VMConfig struct {
	Kernel   string // boot/vmlinuz-VERSION of a kernel package; "" is the newest in /boot
	Emulated bool   // do without KVM
	CPU      string // QEMU's processor model under KVM; "" is that of the host
	Cluster  ed25519.PublicKey
	ProxyDir string // has ProxySocket, and stays the same directory while guests run
	// Pod, unless nil, returns the pod of a sandbox from before its Start until after its Delete.
	Pod func(id string) *Pod
}

// ProxySocket is where guests reach the cluster's servers; see package proxy.
const ProxySocket = "proxy.sock"

const (
	controlSocket = "control.sock"
	monitorSocket = "monitor.sock"
	guestTimeout  = 30 * time.Second // for an operation in a guest
	clockInterval = 30 * time.Second

	emulationNote = "the virtual machine is emulated in software, which is slow and which QEMU does not treat as a security boundary"
)

// machine is the part of a record that describes a virtual machine.
type machine struct {
	Spec      node.Spec // without secrets; outer volumes first
	Hardware  qemu.Hardware
	ImageFile string
	BaseFile  string   `json:",omitempty"` // see image.BaseFile
	Devices   []device // of Spec.Volumes
	HasEgress bool
	Frozen    bool // it needs Thaw
	Paused    bool // frozen and quiesced, with its processors stopped
	Adopting  bool // frozen, but takes mounts
	Saved     bool // hibernated
	Revived   bool // loaded from Config.Memories, to which it returns if it dies before it is thawed
	WasAwake  bool // frozen to be saved, not for standby
	Stored    bool // Config.Memories may have something of it

	Generations []string `json:",omitempty"` // of its drive tokens; see guestTokens
	Ancestors   []string `json:",omitempty"` // as in node.Caller
}

// IsVM reports whether a sandbox exists and is a virtual machine.
func (r *Runtime) IsVM(id string) bool {
	rec, err := r.read(id)
	return err == nil && rec.VM != nil
}

// withVM gives f a machine for itself. It does nothing for a sandbox that is none.
func (r *Runtime) withVM(ctx context.Context, id string, f func(*record) error) error {
	end, err := r.begin(ctx, id)
	if err != nil {
		return err
	}
	defer end()
	switch rec, err := r.read(id); {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil || rec.VM == nil:
		return err
	default:
		return f(&rec)
	}
}

func (rec *record) alive() bool { return rec.PID != 0 && born(rec.PID) == rec.Born }

// ask runs an operation in a guest.
func (r *Runtime) ask(ctx context.Context, id, op string, request vminit.Request) (reply vminit.Reply, err error) {
	ctx, cancel := context.WithTimeout(ctx, guestTimeout)
	defer cancel()
	request.Now, request.Seed = time.Now(), make([]byte, 32)
	rand.Read(request.Seed) // does not fail
	err = ctl.Call(ctx, filepath.Join(r.path(id), controlSocket), op, request, &reply)
	return reply, err
}

// tell is ask for an operation without a result.
func (r *Runtime) tell(ctx context.Context, id, op string, request vminit.Request) error {
	_, err := r.ask(ctx, id, op, request)
	return err
}

func (r *Runtime) monitor(ctx context.Context, id string, use func(*qemu.Monitor) error) error {
	dir, err := os.Open(r.path(id)) // the path may be longer than an address can be
	if err != nil {
		return err
	}
	defer dir.Close()
	conn, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), monitorSocket)})
	if err != nil {
		return errs.E("sandbox.monitor", errs.Unavailable, id+" has ended", err)
	}
	return qemu.WithMonitor(ctx, conn, use)
}

func (r *Runtime) signalVM(id string, sig syscall.Signal) (int, error) {
	var reply vminit.Reply
	err := r.withVM(context.Background(), id, func(rec *record) (err error) {
		if rec.alive() && !rec.VM.Frozen {
			reply, err = r.ask(context.Background(), id, vminit.OpSignal, vminit.Request{Signal: sig})
		}
		return err
	})
	return reply.Processes, err
}

// SyncClock corrects the drift of a guest that stays awake. Most calls do nothing.
func (r *Runtime) SyncClock(ctx context.Context, id string) error {
	if last, ok := r.clocks.Load(id); ok && time.Since(last.(time.Time)) < clockInterval {
		return nil
	}
	r.clocks.Store(id, time.Now())
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), clockInterval)
	defer cancel()
	return r.withVM(ctx, id, func(rec *record) error {
		if rec.VM.Frozen || !rec.alive() {
			return nil
		}
		if err := r.tell(ctx, id, vminit.OpClock, vminit.Request{}); !errs.Is(err, errs.Unsupported) { // by a guest of an earlier release
			return err
		}
		return nil
	})
}
