// Package podhost is the agent of a Kubernetes node. As the control plane's leader asks, it mounts
// drives, overlays and volumes into the running pods of workloads, filters their traffic, freezes them, saves their files
// and runs their virtual machines.
//
// This package is not a supported API.
package podhost

import (
	"cmp"
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"
	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/disks"
	"agentdrive/controlplane/node/egress"
	"agentdrive/controlplane/node/overlays"
	"agentdrive/fuseclient/mounter"
	"agentdrive/fuseclient/nsmount"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/errs"
	"agentdrive/internal/keylock"
)

// Operations. Each takes a Request; the first four are those of mounter.Client.
const (
	OpMount   = "mount"
	OpUnmount = "unmount"
	OpBlock   = "block"
	OpRelease = "release"
	OpAttach  = "attach" // mounts Volumes into the pod
	OpDetach  = "detach" // flushes and releases the volumes of a pod that has ended
	OpShield  = "shield" // blocks the node's ports, other than OpenPorts, for the pod
	OpStatus  = "status" // -> Status

	OpRoot   = "root"   // gives a pod that has not booted the Root, whose saved files it reads from a stream
	OpSave   = "save"   // writes the files of a paused pod to a stream
	OpEgress = "egress" // applies Egress -> Status.Started
	OpFreeze = "freeze" // -> whether it has, as node.Freezer
	OpPause  = "pause"  // freezes the pod whatever it holds
	OpThaw   = "thaw"
)

// Request is the argument of all operations.
type Request struct {
	Term      uint64
	Pod       string          // UID
	Container string          // ID; "" if it does not run
	GVisor    bool            `json:",omitempty"`
	Drive     mounter.Request `json:",omitzero"`
	Volumes   Volumes         `json:",omitzero"`
	OpenPorts []uint16        `json:",omitempty"`
	Root      Root            `json:",omitzero"`
	Egress    Egress          `json:",omitzero"`
	Machine   Machine         `json:",omitzero"`
	Overlay   Overlay         `json:",omitzero"`
}

// Volumes are those of one workload.
type Volumes struct {
	Workspace, Holder string
	Mounts            []node.VolumeMount
	// Owner is the ID that names the ephemeral volumes. Without it they end with the pod.
	Owner string `json:",omitempty"`
}

// Status describes a node.
type Status struct {
	Host    string            // as in volumes.Holder
	Daemon  int               // PID of the mount daemon; if it changes, all mounts have died
	Failure map[string]string // by pod UID: why one of its volumes, its overlay or its machine has failed
	Started int64             `json:",omitempty"` // identifies the agent's process; if it changes, all network rules must be sent again
	// Hibernated are the pods whose machines have saved their memory and ended.
	Hibernated []string `json:",omitempty"`
}

// Agent answers requests.
type Agent struct {
	Mounter  *mounter.Client
	Disks    *disks.Manager    // its workload IDs are pod UIDs
	Overlays *overlays.Manager // likewise
	Log      *slog.Logger
	// Authority and Roots are as in egress.Proxy. Without them network rules are refused.
	Authority *egress.Authority
	Roots     *x509.CertPool
	Machines  *Machines // nil refuses them

	started   int64
	proxies   proxies
	detaching singleflight.Group
	layers    keylock.Locks[string] // by pod; see withLayer
	mu        sync.Mutex
	term      uint64
}

const sweepEvery = 30 * time.Second

// Serve answers on l until ctx ends. Mounts outlive it.
func (a *Agent) Serve(ctx context.Context, l net.Listener) error {
	a.started = time.Now().UnixNano()
	server := ctl.Serve(l, a.answer)
	for {
		select {
		case <-ctx.Done():
			return server.Close()
		case <-time.After(sweepEvery):
			a.sweep(ctx)
			a.proxies.sweep()
			a.Machines.sweep(ctx)
		}
	}
}

// sweep releases the volumes and overlays of pods that ended while the control plane could not
// reach this node.
func (a *Agent) sweep(ctx context.Context) {
	pods, err := a.podsWithVolumes()
	for _, pod := range append(pods, a.Overlays.IDs()...) {
		if running, findErr := podRuns(pod); findErr != nil || running {
			err = errors.Join(err, findErr)
		} else {
			err = errors.Join(err, a.detach(ctx, pod))
		}
	}
	if err != nil && ctx.Err() == nil {
		a.Log.Warn("cannot release the volumes or overlays of pods that have ended; will retry", "err", err)
	}
}

func (a *Agent) podsWithVolumes() (pods []string, err error) {
	entries, err := os.ReadDir(a.Disks.Dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, e := range entries {
		if e.IsDir() { // a link belongs to a raw attachment
			pods = append(pods, e.Name())
		}
	}
	return pods, err
}

func (a *Agent) detach(ctx context.Context, pod string) error {
	_, err, _ := a.detaching.Do(pod, func() (any, error) {
		return nil, errors.Join(a.endOverlay(ctx, pod), a.Disks.Release(ctx, pod))
	})
	return err
}

func (a *Agent) admit(term uint64) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if term < a.term {
		return errs.E("", errs.NotLeader, fmt.Sprintf("leader term %d has ended", term), nil)
	}
	a.term = term
	return nil
}

var uidForm = regexp.MustCompile(`^[0-9a-f-]{36}$`)

func (a *Agent) answer(ctx context.Context, op string, args json.RawMessage) (_ any, err error) {
	var r Request
	if err := json.Unmarshal(args, &r); err != nil || op != OpStatus && !uidForm.MatchString(r.Pod) {
		return nil, errs.E("node-agent", errs.Invalid, "arguments", err)
	}
	if err := a.admit(r.Term); err != nil {
		return nil, err
	}
	switch op {
	case OpStatus:
		return a.status(ctx)
	case OpDetach:
		return nil, a.detach(ctx, r.Pod)
	case OpEndOverlay:
		return nil, a.endOverlay(ctx, r.Pod)
	case OpOverlayChanged:
		return a.Overlays.Changed(r.Pod, r.Overlay.Since), nil
	case OpSaveOverlay:
		return nil, a.saveOverlay(ctx, r)
	}
	d := r.Drive
	find := firstProcess
	if r.GVisor {
		find = gofer
	}
	if d.PID, err = find(r.Pod, r.Container); err != nil {
		return nil, err
	}
	if r.GVisor && d.PID != 0 && (op == OpMount || op == OpAttach) {
		if err := checkGofer(arguments(d.PID)); err != nil {
			return nil, err
		}
	}
	switch {
	case r.Machine.ID != "":
		return a.answerForMachine(ctx, op, container{r, d.PID})
	case op == OpRelease:
		return nil, a.Mounter.Release(ctx, d.Sandbox, d.PID)
	case op == OpShield:
		return nil, shield(d.PID, r.OpenPorts)
	case op == OpFoldOverlay:
		return a.foldOverlay(ctx, container{r, d.PID})
	case op == OpThaw && (d.PID == 0 || r.GVisor):
		return nil, nil
	case d.PID == 0:
		return nil, errs.E("", errs.Unsupported, "the node cannot see the workload's first process", nil).
			WithHint("it has ended, or workloads.gvisor does not match its RuntimeClass; nothing can be mounted into a virtual machine")
	case op == OpMount:
		return a.Mounter.Ensure(ctx, d)
	case op == OpUnmount:
		return nil, a.Mounter.Unmount(ctx, d.Sandbox, d.PID, d.At)
	case op == OpBlock:
		return nil, a.Mounter.Block(ctx, d.Sandbox, d.PID, d.At)
	case op == OpAttach:
		return nil, a.attach(ctx, r, d.PID)
	case r.GVisor:
		return nil, errs.E("", errs.Unsupported, "this is not available under gVisor", nil)
	case op == OpEgress:
		return a.started, a.setEgress(r, d.PID, a.Authority)
	case op == OpRoot:
		return nil, a.replaceRoot(ctx, r, d.PID)
	case op == OpOverlay:
		return nil, a.mountOverlay(ctx, container{r, d.PID})
	}
	return container{r, d.PID}.answer(ctx, op)
}

func (a *Agent) status(ctx context.Context) (st Status, err error) {
	// Without a daemon there is nothing to report; the next mount says why.
	if a.Mounter.Start(ctx) == nil {
		st.Daemon = a.Mounter.PID()
	}
	if st.Host, err = os.Hostname(); err != nil {
		return st, err
	}
	pods, err := a.podsWithVolumes()
	st.Failure, st.Started = map[string]string{}, a.started
	maps.Copy(st.Failure, a.Overlays.Failures(ctx, a.Overlays.IDs()...))
	for _, pod := range pods {
		if failure := a.Disks.Check(ctx, pod); failure != "" {
			st.Failure[pod] = failure
		}
	}
	return st, errors.Join(err, a.Machines.report(ctx, &st))
}

// attachToNode does nothing for the volumes that it has attached before.
func (a *Agent) attachToNode(ctx context.Context, r Request) ([]node.VolumeMount, error) {
	v := r.Volumes
	return a.Disks.AttachAs(ctx, node.Spec{ID: cmp.Or(v.Owner, r.Pod), Workspace: v.Workspace, Holder: v.Holder, Volumes: v.Mounts}, r.Pod, r.Machine.ID != "")
}

func (a *Agent) attach(ctx context.Context, r Request, pid int) error {
	mounts, err := a.attachToNode(ctx, r)
	if err != nil {
		return err
	}
	space, err := nsmount.Open(pid, nsmount.Inside{})
	if err != nil {
		return err
	}
	defer space.Close()
	slices.SortFunc(mounts, func(a, b node.VolumeMount) int { return strings.Compare(a.MountPath, b.MountPath) })
	for _, m := range slices.DeleteFunc(mounts, isRoot) {
		if err := inject(ctx, space, pid, m); err != nil {
			return errs.E("", errs.Other, "cannot mount volume "+m.Name, err)
		}
	}
	return nil
}

// inject clones a volume's mount into a pod, unless it is there.
func inject(ctx context.Context, space *nsmount.Space, pid int, m node.VolumeMount) error {
	tree, err := unix.OpenTree(unix.AT_FDCWD, m.Source, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return err
	}
	defer unix.Close(tree)
	var st unix.Stat_t
	if err := unix.Fstat(tree, &st); err != nil {
		return err
	}
	found, err := space.Look(ctx, m.MountPath)
	if err != nil || found != nil && found.Device == fmt.Sprintf("%d:%d", unix.Major(st.Dev), unix.Minor(st.Dev)) {
		return err
	}
	attr := unix.MountAttr{Propagation: unix.MS_PRIVATE}
	if users := space.Users(); users >= 0 {
		attr.Attr_set, attr.Userns_fd = unix.MOUNT_ATTR_IDMAP, uint64(users)
	}
	if err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &attr); err != nil {
		return err
	}
	m.MatchImage(fmt.Sprint("/proc/self/fd/", tree), fmt.Sprint("/proc/", pid, "/root"))
	return space.Attach(ctx, tree, nsmount.Place{Path: m.MountPath})
}
