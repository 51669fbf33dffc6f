package oci

import (
	"context"
	"errors"
	"time"

	"agentdrive/controlplane/node/internal/qemu"
	"agentdrive/controlplane/node/internal/vminit"
	"agentdrive/internal/errs"
)

const haltTimeout = 10 * time.Second

// pause quiesces a guest and stops its processors. Unless force is set, it returns
// errs.Busy if file locks or deleted files on drives would be lost.
func (r *Runtime) pause(ctx context.Context, rec *record, force bool) error {
	ctx, cancel := context.WithTimeout(ctx, 2*guestTimeout)
	defer cancel()
	if rec.VM.Paused {
		return nil
	} else if err := r.unpause(rec); err != nil { // an earlier process stopped halfway
		return err
	}
	rec.VM.Frozen = true
	err := r.write(*rec)
	if err == nil {
		err = r.tell(ctx, rec.ID, vminit.OpFreeze, vminit.Request{Force: force})
	}
	if err == nil {
		err = r.monitor(ctx, rec.ID, (*qemu.Monitor).Pause)
	}
	if err != nil {
		return errors.Join(err, r.unpause(rec))
	}
	rec.VM.Paused = true
	return r.write(*rec)
}

// unpause also sets the guest's clock.
func (r *Runtime) unpause(rec *record) error {
	if !rec.VM.Frozen || !rec.alive() {
		return nil
	}
	revived := rec.VM.Revived
	ctx, cancel := context.WithTimeout(context.Background(), guestTimeout)
	defer cancel()
	rec.VM.Paused = false
	err := r.write(*rec)
	if err == nil {
		err = r.monitor(ctx, rec.ID, (*qemu.Monitor).Continue)
	}
	var thaw vminit.Request
	if err == nil {
		thaw.Tokens, err = r.tokens.signedAgain(rec)
	}
	if err == nil {
		if r.cfg.VM != nil {
			thaw.Boot.Cluster = r.cfg.VM.Cluster
		}
		err = r.tell(ctx, rec.ID, vminit.OpThaw, thaw)
	}
	if err != nil && revived {
		return errors.Join(err, r.failRevival(rec))
	} else if err != nil {
		return err
	}
	rec.VM.Frozen, rec.VM.Adopting, rec.VM.WasAwake, rec.VM.Revived = false, false, false, false
	if err := r.write(*rec); err != nil || !revived {
		return err
	}
	return r.forgetMemory(ctx, rec)
}

func (r *Runtime) freezeVM(id string) (frozen bool, err error) {
	err = r.withVM(context.Background(), id, func(rec *record) error {
		defer func() { frozen = rec.VM.Frozen }()
		return r.pause(context.Background(), rec, false)
	})
	if errs.Is(err, errs.Busy) {
		err = nil
	}
	return frozen, err
}

// halt lets a guest close its sessions and volumes. It is killed next, whatever it does.
func (r *Runtime) halt(ctx context.Context, rec record) {
	if rec.VM != nil && !rec.VM.Paused && rec.alive() {
		ctx, cancel := context.WithTimeout(ctx, haltTimeout)
		defer cancel()
		_ = r.tell(ctx, rec.ID, vminit.OpHalt, vminit.Request{})
	}
}
