//go:build linux

// Package teardown ends the sandboxes, volumes and mounts of a data directory, and reports what was lost.
package teardown

import (
	"context"
	"errors"
	"strings"
	"sync"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/plane"
	"agentdrive/cmd/internal/roles"
	"agentdrive/controlplane/node/oci"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/errs"
	"agentdrive/volumes"
	"agentdrive/volumes/attach"
)

// TellOutcome says what happened to a mount, beyond the expected.
func TellOutcome(a *cli.App, dir string, out mountd.Outcome) {
	if out.Lost != "" {
		a.Note("%s: data was lost while it was mounted: %s", dir, out.Lost)
	}
	switch {
	case out.Dead:
		a.Note("%s: unmounted; its daemon had died, so any unflushed writes are lost", dir)
	case out.DiscardedBytes > 0:
		a.Note("%s: discarded %d bytes of %d files that had not reached the servers", dir, out.DiscardedBytes, out.DiscardedFiles)
	}
	switch {
	case out.Detached:
		a.Note("%s: detached; still served for %s", dir, strings.Join(out.Users, ", "))
	case len(out.Users) > 0:
		a.Note("%s: disconnected %s", dir, strings.Join(out.Users, ", "))
	}
}

// StopMounter flushes and ends the drives in sandboxes.
func StopMounter(ctx context.Context, d cluster.Dir, discard bool) error {
	err := roles.Mounter(d, nil).Stop(ctx, discard)
	if errs.Is(err, errs.Timeout) {
		return errs.E("down", errs.Timeout, "a drive in a sandbox cannot flush its buffered writes; the servers were not stopped", err).
			WithHint("start the servers again with `agentdrive up`, or discard those writes with `agentdrive down --force`")
	}
	return err
}

// EndSandboxes ends the sandboxes of the data directory, also those that a
// control plane left behind that was killed.
func EndSandboxes(ctx context.Context, a *cli.App, d cluster.Dir, force bool) error {
	err := plane.In(d).Empty(ctx)
	if errs.Is(err, errs.Unavailable) {
		if err := checkNoUnsavedMachines(d); err != nil && !force {
			return err
		}
		return a.Deps.EndSandboxes(ctx, d)
	}
	return err
}

// ErrCannotHibernate is the cause of a refusal to end virtual machines whose memory is not saved.
var ErrCannotHibernate = errors.New("the control plane is not running to hibernate them")

func checkNoUnsavedMachines(d cluster.Dir) error {
	names := oci.UnsavedMachines(d.Sandboxes())
	if len(names) == 0 {
		return nil
	}
	return errs.E("down", errs.Refused, "sandboxes would lose their memory and files ("+strings.Join(names, ", ")+")", ErrCannotHibernate).
		WithHint("run `agentdrive up --detach` and try again, or discard those with `agentdrive down --force`")
}

// UncleanDetach is the warning for a volume that was detached without a flush.
func UncleanDetach(ref volumes.Ref, why string) string {
	return "volume " + ref.Name + " is detached, but writes since its last flush may be lost: " + why
}

// DetachVolumes detaches all volumes of d, before its servers are stopped.
func DetachVolumes(ctx context.Context, a *cli.App, d cluster.Dir, force bool) error {
	// Without a catalog, the volume of a dead daemon is released by the next
	// attach or detach. It may belong to a remote cluster.
	h, err := roles.VolumeHost(d, nil, nil, d.KeyFile())
	if err != nil {
		return err
	}
	all, err := h.List()
	if err != nil {
		return err
	}
	mode := attach.EvenIfBusy
	if force {
		mode, ctx = attach.Force, context.WithoutCancel(ctx) // each has its own timeout
	}
	// All at once, so that one that cannot be flushed does not use up the time of the others.
	unclean, failures := make([]string, len(all)), make([]error, len(all))
	var wg sync.WaitGroup
	for i, attached := range all {
		wg.Go(func() { unclean[i], failures[i] = h.Detach(ctx, attached.Ref, mode) })
	}
	wg.Wait()
	for i, attached := range all {
		if failures[i] != nil && !errs.Is(failures[i], errs.NotExist) {
			err = errors.Join(err, errs.E("", errs.Other, "volume "+attached.Name, failures[i]))
		} else if unclean[i] != "" {
			a.Note("%s", UncleanDetach(attached.Ref, unclean[i]))
		}
	}
	if err != nil {
		return errs.E("", errs.Other, "cannot detach all volumes; the servers were not stopped", err).
			WithHint("start any missing servers with `agentdrive up`, or discard unflushed writes with `agentdrive down --force`")
	}
	return nil
}
