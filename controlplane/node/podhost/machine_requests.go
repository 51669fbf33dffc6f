package podhost

import (
	"context"
	"regexp"
	"syscall"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/oci"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/errs"
)

// Operations for a pod with a virtual machine. Such a pod also accepts an ordinary pod's operations for drives,
// network rules, freezing and saving. errs.Mismatch means that another node may be able to run the machine.
const (
	OpImage     = "image"     // converts Machine.Image
	OpStart     = "start"     // attaches Volumes, and reads any saved memory from a stream, to which it writes node.State.Weaker
	OpSignal    = "signal"    // -> as node.Signaler
	OpHibernate = "hibernate" // -> *Hibernation, which is nil for a machine that cannot; it can be repeated
	OpEnd       = "end"       // ends the machine and its pod
)

// Machine is the part of a request that is about a pod's virtual machine.
type Machine struct {
	ID      string         // of the workload
	Image   string         `json:",omitempty"` // by digest
	Spec    node.Spec      `json:",omitzero"`
	Restore bool           `json:",omitempty"`
	Own     bool           `json:",omitempty"` // as in node.Origin
	Last    bool           `json:",omitempty"` // as for node.Saver
	Signal  syscall.Signal `json:",omitempty"`
}

// Hibernation describes a sandbox whose memory a node has saved under its ID.
type Hibernation struct {
	node.Hibernation
	HasRules bool
}

var idForm = regexp.MustCompile(`^[a-z0-9-]+$`)

func (a *Agent) answerForMachine(ctx context.Context, op string, c container) (any, error) {
	m, id := a.Machines, c.Machine.ID
	switch unfit := m.check(); {
	case !idForm.MatchString(id):
		return nil, errs.E("node-agent", errs.Invalid, "workload ID", nil)
	case op == OpEnd:
		err := m.erase(ctx, id, c.Pod)
		if c.pid != 0 {
			_ = syscall.Kill(c.pid, syscall.SIGKILL) // it may have ended
		}
		return nil, err
	case op == OpRelease && unfit != nil:
		return nil, nil
	case unfit != nil:
		return nil, unfit
	case c.pid == 0 && (op == OpImage || op == OpEgress || op == OpStart):
		return nil, errs.E("", errs.Unsupported, "the node cannot see the first process of the virtual machine's pod", nil).
			WithHint("it has ended, or its RuntimeClass does not use the node's kernel")
	case op == OpImage:
		_, err := m.images.get(ctx, c.Machine.Image)
		return nil, err
	case op == OpEgress:
		if err := m.admit(ctx, c, c.Egress.Rules != nil); err != nil {
			return nil, err
		}
		return a.started, a.setEgress(c.Request, c.pid, m.Authority)
	case op == OpStart:
		return nil, a.startMachine(ctx, c)
	}
	t, _ := m.tenancyOf(id)
	state, err := m.runtime.Find(id)
	switch {
	case err != nil && !errs.Is(err, errs.NotExist):
		return nil, err
	case t.UID == c.Pod && state.Isolation == node.IsolationVM:
		c.Drive.PID = state.PID
		return m.answer(ctx, op, c.Request, t)
	case op == OpRelease || op == OpThaw || op == OpHibernate || op == OpSignal:
		return nil, nil
	}
	return nil, errs.E("", errs.Busy, "the pod has no virtual machine", nil)
}

func (a *Agent) startMachine(ctx context.Context, c container) error {
	stream, err := streamOf(ctx)
	if err != nil {
		return err
	}
	t, _ := a.Machines.tenancyOf(c.Machine.ID)
	if err := a.Machines.admit(ctx, c, t.UID == c.Pod && t.HasRules); err != nil {
		return err
	}
	volumes, err := a.attachToNode(ctx, c.Request)
	if err != nil {
		return err
	}
	return a.Machines.start(ctx, c, volumes, stream)
}

func streamOf(ctx context.Context) (ctl.Stream, error) {
	stream, ok := ctl.StreamOf(ctx)
	if !ok {
		return stream, errs.E("node-agent", errs.Invalid, "the request has no stream", nil)
	}
	return stream, nil
}

// answer carries out the operations on a machine that has started.
func (m *Machines) answer(ctx context.Context, op string, r Request, t tenancy) (any, error) {
	id, d := r.Machine.ID, r.Drive
	switch op {
	case OpMount:
		return m.drives.Ensure(ctx, d)
	case OpUnmount:
		return nil, m.drives.Unmount(ctx, id, d.PID, d.At)
	case OpBlock:
		return nil, m.drives.Block(ctx, id, d.PID, d.At)
	case OpRelease:
		return nil, m.drives.Release(ctx, id, d.PID)
	case OpSignal:
		return m.runtime.Signal(id, r.Machine.Signal)
	case OpFreeze:
		return m.runtime.Freeze(id)
	case OpThaw:
		if m.runtime.Hibernation(id) != nil {
			return nil, errs.E("", errs.Busy, "it is being hibernated; try again", nil)
		} else if t.CopiedIn != 0 && t.CopiedIn != r.Term && m.drives.AwaitsDrives(id) { // this leader will start that memory anew
			return nil, nil
		}
		return nil, m.runtime.Thaw(id)
	case OpPause:
		frozen, err := m.runtime.Freeze(id)
		if err == nil && !frozen {
			err = oci.ErrFilesInUse
		}
		return nil, err
	case OpSave:
		return nil, m.save(ctx, r.Machine)
	case OpHibernate:
		_, err := m.runtime.Hibernate(ctx, id)
		if h := m.runtime.Hibernation(id); h != nil && err == nil {
			return Hibernation{*h, t.HasRules}, nil
		}
		return nil, err
	}
	return nil, errs.E("node-agent", errs.Unsupported, "operation "+op+" on a virtual machine", nil)
}

// save follows OpPause, after which the leader has captured the sandbox's drives and volumes.
func (m *Machines) save(ctx context.Context, r Machine) error {
	stream, err := streamOf(ctx)
	if err != nil {
		return err
	}
	if frozen, err := m.runtime.Frozen(r.ID); !frozen {
		return errs.E("", errs.Busy, "the sandbox continued while it was saved", err).WithHint("try again")
	}
	_, err = m.runtime.Save(ctx, r.ID, stream, r.Last, func() error { return nil })
	return err
}
