package podhost

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/egress"
	"agentdrive/controlplane/node/image"
	"agentdrive/controlplane/node/oci"
	"agentdrive/fuseclient/mounter"
	"agentdrive/internal/atomicfile"
	"agentdrive/internal/errs"
)

// MachineConfig configures Machines.
type MachineConfig struct {
	Runtime    oci.Config // with VM and Memories, and without Images
	Mounter    *mounter.Client
	Authority  *egress.Authority // must be the same on all nodes, since guests move
	Registries image.Registries
	// SharedImages lists the images that are converted before a pod asks for them.
	SharedImages func(context.Context) ([]string, error)
}

// Machines runs the single host's virtual machines, each in the network namespace and cgroup of
// its pod. They outlive this process.
type Machines struct {
	MachineConfig
	runtime *oci.Runtime
	drives  *oci.Mounter
	images  *images
	unfit   error          // why this node can run none
	locks   [64]sync.Mutex // by workload ID; held while its tenancy changes
}

// tenancy is the file that ties a machine to its pod. It is written before the machine starts, and removed after it.
type tenancy struct {
	oci.Pod
	UID, Container string
	HasRules       bool
	CopiedIn       uint64 `json:",omitempty"` // the leader's term, if the machine started from a snapshot or an archive
}

func (t tenancy) podRuns() bool { return strings.Contains(read(t.PID, "cgroup"), t.Container) }

// keptMemories leaves deleting to the leader, because saved memory outlives a node's record of it.
type keptMemories struct{ node.StateStore }

func (keptMemories) Delete(context.Context, string) error { return nil }

// OpenMachines also succeeds on a node that cannot run any, unless it has some. Requests then get the reason.
func OpenMachines(ctx context.Context, c MachineConfig) (*Machines, error) {
	m := &Machines{MachineConfig: c}
	if m.unfit = m.open(ctx); m.unfit != nil {
		c.Runtime.Log.Error("this node cannot run virtual machines", "err", m.unfit)
		return m, CheckNoMachines(c.Runtime.Dir)
	}
	return m, nil
}

// CheckNoMachines fails if machines run from a directory. An agent that ignored them would let their pods end without a flush.
func CheckNoMachines(dir string) error {
	m := &Machines{MachineConfig: MachineConfig{Runtime: oci.Config{Dir: dir}}}
	entries, err := os.ReadDir(m.tenancyFile(""))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, e := range entries {
		if t, _ := m.tenancyOf(e.Name()); t.UID != "" && t.podRuns() {
			return errs.E("", errs.Refused, "this node has virtual machines, which the agent cannot manage", nil).
				WithHint("restore workloads.vm and the agent's image, and delete those workloads before you change either")
		}
	}
	return err
}

func (m *Machines) open(ctx context.Context) (err error) {
	c := m.Runtime
	if _, err := os.Stat("/dev/kvm"); err != nil && !c.VM.Emulated {
		return errs.E("", errs.Unsupported, "KVM is unavailable; select nodes that have it with workloads.nodeSelector", err)
	}
	if err := os.MkdirAll(m.tenancyFile(""), 0o700); err != nil {
		return err
	}
	if m.images, err = openImages(ctx, filepath.Join(c.Dir, "images"), m.Registries); err != nil {
		return err
	}
	c.Images, c.Memories = m.images.store, keptMemories{c.Memories}
	c.VM.Pod = func(id string) *oci.Pod {
		if t, err := m.tenancyOf(id); err == nil {
			return &t.Pod
		}
		return nil
	}
	if m.runtime, err = oci.New(ctx, c); errs.Is(err, errs.Unsupported) {
		return errs.E("", errs.Unsupported, err.Error()+"; the node agent needs the image of `make image VM=1`", nil)
	} else if err != nil {
		return err
	}
	m.drives = &oci.Mounter{Client: m.Mounter, Runtime: m.runtime, Servers: c.Servers, Key: c.Key, Log: c.Log}
	go m.images.keep(m.SharedImages, c.Log)
	return nil
}

// check returns errs.Mismatch if this node cannot run machines.
func (m *Machines) check() error {
	if m == nil {
		return errs.E("", errs.Mismatch, "the node's agent was started without workloads.vm", nil)
	} else if m.unfit != nil {
		return errs.E("", errs.Mismatch, "", m.unfit)
	}
	return nil
}

func (m *Machines) tenancyFile(id string) string { return filepath.Join(m.Runtime.Dir, "pods", id) }

func (m *Machines) tenancyOf(id string) (t tenancy, err error) {
	text, err := os.ReadFile(m.tenancyFile(id))
	if err == nil {
		err = json.Unmarshal(text, &t)
	}
	return t, err
}

func (m *Machines) lock(id string) (unlock func()) {
	mu := &m.locks[crc32.ChecksumIEEE([]byte(id))%uint32(len(m.locks))]
	mu.Lock()
	return mu.Unlock
}

// admit ties a workload to a pod, and erases the machine that an earlier pod has left.
func (m *Machines) admit(ctx context.Context, c container, hasRules bool) error {
	id := c.Machine.ID
	defer m.lock(id)()
	old, err := m.tenancyOf(id)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	} else if old.UID != c.Pod {
		if err := m.runtime.Delete(ctx, id); err != nil {
			return err
		}
	}
	t := tenancy{Pod: oci.Pod{PID: c.pid}, UID: c.Pod, Container: c.Container, HasRules: hasRules}
	if c.Machine.Restore && !c.Machine.Own {
		t.CopiedIn = c.Term
	}
	for line := range strings.Lines(read(c.pid, "cgroup")) {
		if _, group, _ := strings.Cut(line, ":/"); strings.Contains(group, c.Container) && !strings.Contains(group, "..") {
			t.Cgroup = path.Dir("/" + group)
		}
	}
	if t.Cgroup == "" {
		return errs.E("", errs.Mismatch, "the node's agent cannot find the pod's cgroup", nil)
	}
	if t.Resolvers, err = nameServers(c.pid, nil); err != nil {
		return err
	}
	text, err := json.Marshal(t)
	if err != nil {
		return err
	}
	return atomicfile.Write(m.tenancyFile(id), text)
}

// erase ends the machine of a pod, if it has one, and revokes its drive tokens.
func (m *Machines) erase(ctx context.Context, id, pod string) error {
	if m.check() != nil {
		return nil
	}
	defer m.lock(id)()
	if t, _ := m.tenancyOf(id); t.UID != pod {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, sweepEvery)
	defer cancel()
	if err := m.runtime.Delete(ctx, id); err != nil {
		return err
	}
	return os.Remove(m.tenancyFile(id))
}

// sweep erases the machines whose pods have ended.
func (m *Machines) sweep(ctx context.Context) {
	if m.check() != nil {
		return
	}
	entries, err := os.ReadDir(m.tenancyFile(""))
	for _, e := range entries {
		if t, _ := m.tenancyOf(e.Name()); t.UID != "" && !t.podRuns() {
			err = errors.Join(err, m.erase(ctx, e.Name(), t.UID))
		}
	}
	if err != nil && ctx.Err() == nil {
		m.Runtime.Log.Warn("cannot erase the virtual machines of pods that have ended; will retry", "err", err)
	}
}

// report adds the machines that have ended to a status. It passes changes of the node on to the others.
func (m *Machines) report(ctx context.Context, st *Status) error {
	if m.check() != nil {
		return nil
	}
	states, err := m.runtime.List(ctx)
	for _, s := range states {
		switch t, _ := m.tenancyOf(s.ID); { // it is missing once the machine is
		case s.Phase == node.Failed:
			st.Failure[t.UID] = "its virtual machine has ended"
		case s.Phase == node.Running && s.PID == 0:
			st.Hibernated = append(st.Hibernated, t.UID)
		case s.Phase == node.Running:
			go m.maintain(ctx, s.ID)
		}
	}
	return err
}

func (m *Machines) maintain(ctx context.Context, id string) {
	if err := errors.Join(m.runtime.GrowVolumes(ctx, id), m.runtime.SyncClock(ctx, id)); err != nil {
		m.Runtime.Log.Warn("cannot update the volumes or the clock of a virtual machine", "workload", id, "err", err)
	}
}

// startLimit bounds a start, since a stream does not notice that its client has gone.
const startLimit = 10 * time.Minute

func (m *Machines) start(ctx context.Context, c container, volumes []node.VolumeMount, stream io.ReadWriter) error {
	ctx, cancel := context.WithTimeout(ctx, startLimit)
	defer cancel()
	img, err := m.images.get(ctx, c.Machine.Image)
	if err != nil {
		return err
	}
	s := c.Machine.Spec
	s.Image, s.Volumes = img.Reference, volumes
	if c.Machine.Restore {
		s.From = &node.Origin{
			Saved: node.Saved{Memory: true, Image: img.Digest, Config: img}, Own: c.Machine.Own,
			Read: func(_ context.Context, read func(io.Reader) error) error { return read(stream) },
		}
	}
	switch state, err := m.runtime.Start(ctx, s); {
	case errors.Is(err, oci.ErrOtherHost):
		return errs.E("", errs.Mismatch, "", err)
	case err != nil:
		return err
	case state.PID == 0:
		return errs.E("", errs.Unavailable, cmp.Or(state.Reason, "its virtual machine has ended"), nil)
	default:
		return json.NewEncoder(stream).Encode(state.Weaker)
	}
}
