package oci

import (
	"context"
	"errors"
	"os"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/internal/thread"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/errs"
)

// CheckOverlays says why the sandboxes of this runtime can have no overlays of drives.
func (r *Runtime) CheckOverlays() error {
	switch {
	case r.cfg.VM != nil:
		return node.NoOverlays("virtual machines cannot share their host's files")
	case r.cfg.GVisor:
		return node.NoOverlays("its sandboxes run under gVisor")
	case !kernel.MapsIDs():
		return node.NoOverlays("its kernel is older than Linux 6.12")
	case !r.CanFreeze():
		return node.NoOverlays("it has no cgroup v2 to pause a sandbox for a commit")
	}
	return nil
}

// LayerUsers returns the user namespace with which the layers of a sandbox's overlay are id-mapped.
func (r *Runtime) LayerUsers(id string) (users *os.File, err error) {
	rec, err := r.read(id)
	if err != nil {
		return nil, err
	}
	err = thread.Run(func() error {
		spaces, err := newLayerNamespaces(firstID + rec.Slot*idsEach)
		if err != nil {
			return err
		}
		defer spaces.close()
		users, err = os.Open(spaces.path("user"))
		return err
	})
	return users, err
}

// WhilePaused calls do while no process of a sandbox runs. With last, the sandbox stays paused if do succeeds, as after Save.
func (r *Runtime) WhilePaused(ctx context.Context, id string, last bool, do func() error) (err error) {
	end, err := r.begin(ctx, id)
	if err != nil {
		return err
	}
	defer end()
	rec, err := r.read(id)
	switch {
	case errors.Is(err, os.ErrNotExist), err == nil && r.state(rec).Phase != node.Running:
		return do()
	case err != nil:
		return err
	case r.pausedForSave(rec) && !last:
		return errs.E("", errs.Busy, "the sandbox is being archived or deleted", nil)
	}
	defer func() {
		if err != nil || !last {
			err = errors.Join(err, r.endPause(id))
		}
	}()
	if err := r.beginPause(ctx, id); err != nil {
		return err
	}
	return do()
}
