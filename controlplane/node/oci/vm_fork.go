package oci

import (
	"context"
	"io"

	"agentdrive/controlplane/node/internal/qemu"
	"agentdrive/controlplane/node/internal/vminit"
	"agentdrive/internal/errs"
)

// ErrFilesInUse is why a guest that Freeze leaves running cannot be saved either.
var ErrFilesInUse error = errs.E("", errs.Busy, "the sandbox cannot be saved while it has locked or deleted files open on a drive", nil).
	WithHint("close them and try again")

// saveVM is Save for a virtual machine, which the agent has thawed.
func (r *Runtime) saveVM(ctx context.Context, rec *record, w io.Writer, paused func() error) error {
	if rec.hibernated() {
		return errs.E("sandbox.save", errs.Busy, "the sandbox's host is stopping", nil)
	}
	rec.VM.WasAwake = true
	if err := r.pause(ctx, rec, false); errs.Is(err, errs.Busy) {
		return ErrFilesInUse
	} else if err != nil {
		return err
	}
	if err := paused(); err != nil {
		return err
	}
	return r.saveMemory(ctx, rec, w)
}

// adopt starts from saved memory under the identity of l.spec. The workload stays
// frozen until the agent has given its mounts new tokens and thaws it.
func (l *launch) adopt(ctx context.Context, rec *record) error {
	if err := l.spec.From.Read(ctx, func(memory io.Reader) error { return l.loadMemory(ctx, rec, memory) }); err != nil {
		return err
	}
	if err := l.r.monitor(ctx, rec.ID, (*qemu.Monitor).Continue); err != nil {
		return err
	}
	rec.VM.Paused, rec.VM.Adopting = false, true
	if l.spec.From.Own {
		return l.r.tell(ctx, rec.ID, vminit.OpDisown, vminit.Request{Boot: vminit.Boot{Cluster: l.r.cfg.VM.Cluster}})
	}
	return l.r.tell(ctx, rec.ID, vminit.OpAdopt, l.bootRequest(rec.VM))
}

// AwaitsDrives reports whether a guest has started from saved memory, and has not run since.
func (m *Mounter) AwaitsDrives(id string) bool {
	rec, err := m.Runtime.read(id)
	return err == nil && rec.VM != nil && rec.VM.Adopting
}
