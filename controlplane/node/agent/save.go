package agent

import (
	"context"
	"io"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

var _ node.SavingAgent = (*Agent)(nil)

func errCannotSave() error {
	return errs.E("", errs.Unsupported, "this runtime has no snapshots, forks or archives of sandboxes", nil).
		WithHint("keep the files on a drive or a volume, and snapshot or fork that")
}

// Save implements node.Saver.
func (a *Agent) Save(ctx context.Context, id string, w io.Writer, last bool, paused func() error) (node.Saved, error) {
	runtime, ok := a.runtime.(node.Saver)
	if !ok {
		return node.Saved{}, errCannotSave()
	}
	leave, err := a.standby.wake(id, false)
	if err != nil {
		return node.Saved{}, err
	}
	defer leave()
	return runtime.Save(ctx, id, w, last, paused)
}

// Continue implements node.Saver.
func (a *Agent) Continue(id string) error {
	if runtime, ok := a.runtime.(node.Saver); ok {
		return runtime.Continue(id)
	}
	return nil
}

// CheckSaved implements node.Saver.
func (a *Agent) CheckSaved(s node.Saved) error {
	if runtime, ok := a.runtime.(node.Saver); ok {
		return runtime.CheckSaved(s)
	}
	return errCannotSave()
}

// DriveMounts implements node.SavingAgent.
func (a *Agent) DriveMounts(ctx context.Context, id string) ([]node.DriveMount, error) {
	if _, ok := a.runtime.(node.Saver); !ok {
		return nil, errCannotSave()
	}
	return a.drives.Mounts(ctx, id)
}

// RetainImage implements node.SavingAgent.
func (a *Agent) RetainImage(digest, owner string) error {
	images, ok := a.images.(node.ImageRetainer)
	if !ok {
		return errCannotSave()
	}
	_, err := images.Retain(digest, owner)
	return err
}

// ReleaseImage implements node.SavingAgent.
func (a *Agent) ReleaseImage(owner string) error {
	if images, ok := a.images.(node.ImageRetainer); ok {
		return images.Release(owner)
	}
	return nil
}
