package drives

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

// Pauses between attempts to make a mount again.
const (
	firstPause = 100 * time.Millisecond
	lastPause  = 10 * time.Second
)

// Run keeps the mount daemon ready and makes the mounts again that ended with
// one, until ctx ends. Mounts do not end with Run.
func (d *Drives) Run(ctx context.Context) {
	// lost are sandboxes whose mounts ended with a daemon that died.
	lost := map[string]bool{}
	backoff := retry.Backoff{Min: firstPause, Max: lastPause}
	for failures := 0; ctx.Err() == nil; {
		err := d.cfg.Mounter.Start(ctx)
		daemon := d.daemonPID()
		if err == nil {
			err = d.restore(ctx, lost)
		}
		if err != nil {
			d.cfg.Log.Warn("failed to mount some drives; will retry", "err", err)
			_ = backoff.Sleep(ctx, failures)
			failures++
			continue
		}
		failures = 0
		stopped, err := d.watch(ctx, daemon)
		switch {
		case ctx.Err() != nil:
		case err != nil:
			d.cfg.Log.Warn("cannot monitor the mount daemon", "err", err)
			_ = retry.Sleep(ctx, firstPause)
		case stopped:
			d.awaitUse(ctx)
		default:
			for _, id := range d.ids() {
				lost[id] = true
			}
		}
	}
}

func (d *Drives) daemonPID() int {
	if p, ok := d.cfg.Mounter.(process); ok {
		return p.PID()
	}
	return 0
}

// replacedCheckInterval is how often watch compares the daemon's process ID.
const replacedCheckInterval = time.Second

// watch returns when the given daemon has ended. If that happened during restore, a
// later mount has started another one, and Mounter.Watch alone would wait for that.
func (d *Drives) watch(ctx context.Context, daemon int) (stopped bool, err error) {
	watching, cancel := context.WithCancel(ctx)
	var checker sync.WaitGroup
	replaced := false
	checker.Go(func() {
		defer cancel()
		for ; watching.Err() == nil; retry.Sleep(watching, replacedCheckInterval) {
			if pid := d.daemonPID(); pid != 0 && pid != daemon {
				replaced = true
				return
			}
		}
	})
	stopped, err = d.cfg.Mounter.Watch(watching)
	cancel()
	checker.Wait()
	if replaced {
		return false, nil
	}
	return stopped, err
}

// awaitUse returns when the daemon was started again by somebody who mounts: one
// that was told to stop is not started before.
func (d *Drives) awaitUse(ctx context.Context) {
	for {
		select {
		case <-d.used:
		case <-ctx.Done():
			return
		}
		if runs, err := d.cfg.Mounter.Runs(ctx); runs || err != nil {
			return
		}
	}
}

func (d *Drives) ids() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Collect(maps.Keys(d.boxes))
}

// restoreAtOnce is for how many sandboxes mounts are made at the same time: one may
// have to wait until what the servers know of a dead daemon has expired.
const restoreAtOnce = 32

// restore makes every mount that should be there. Those that are there already
// stay as they are.
func (d *Drives) restore(ctx context.Context, lost map[string]bool) error {
	ids := d.ids()
	failed := make([]error, len(ids))
	slots := make(chan struct{}, restoreAtOnce)
	var work sync.WaitGroup
	for i, id := range ids {
		work.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			failed[i] = d.restoreBox(ctx, id, lost[id])
		})
	}
	work.Wait()
	var last error // of many that will say the same
	for i, id := range ids {
		if failed[i] != nil {
			last = failed[i]
			continue
		}
		delete(lost, id)
	}
	return last
}

// Restore mounts what should be mounted in a sandbox that was started again.
func (d *Drives) Restore(ctx context.Context, sandbox string) error {
	return d.restoreBox(ctx, sandbox, false)
}

// Remount is Restore for a sandbox whose mount daemon has died.
func (d *Drives) Remount(ctx context.Context, sandbox string) error {
	return d.restoreBox(ctx, sandbox, true)
}

func (d *Drives) restoreBox(ctx context.Context, id string, lost bool) error {
	b, done, err := d.take(ctx, id)
	if errs.Is(err, errs.NotExist) {
		return nil // deleted meanwhile
	}
	if err != nil {
		return err
	}
	defer done()
	if len(b.rec.Mounts) == 0 {
		return nil
	}
	pid, err := d.pid(ctx, id)
	if err != nil || pid == 0 {
		return err // ended: Release cleans up
	}
	again, err := d.remake(ctx, b, pid, b.rec.Mounts)
	if lost && len(again) > 0 {
		d.tell(b, "the mount daemon had died; mounted again: "+strings.Join(again, ", ")+". Unflushed writes are lost")
	}
	return err
}

// remake makes mounts again, outer ones first, and returns the paths of those that
// had not survived. What cannot be mounted again is told, and marked.
func (d *Drives) remake(ctx context.Context, b *box, pid int, mounts []wanted) (again []string, err error) {
	rec := b.rec
	var failed []error
	missing := map[string]bool{}
	for _, m := range mounts {
		outer := rec.around(m.MountPath)
		if outer != nil && missing[outer.MountPath] {
			missing[m.MountPath] = true // it would stand in what the outer one will hide
			continue
		}
		existed, why, err := d.mountAgain(ctx, b, m, outer, pid)
		switch {
		case err != nil:
			failed = append(failed, err)
			missing[m.MountPath] = true
			continue
		case existed:
		case why == "":
			again = append(again, m.MountPath)
		default:
			d.tell(b, m.MountPath+" cannot be remounted and returns errors: "+why)
		}
		if blocked := why != ""; blocked != m.Blocked {
			m.Blocked = blocked
			rec = rec.with(m)
		}
	}
	if err := rec.store(d.store); err != nil {
		failed = append(failed, err)
	} else {
		d.keep(b, rec)
	}
	return again, errors.Join(failed...)
}

// mountAgain mounts m, or has its path answer with errors and says why, where
// trying again would change nothing. outer is the mount that it is inside of, or nil.
func (d *Drives) mountAgain(ctx context.Context, b *box, m wanted, outer *wanted, pid int) (existed bool, why string, err error) {
	if outer != nil && outer.Blocked {
		return false, "it is inside " + outer.MountPath + ", which cannot be mounted", nil // and answers for it
	}
	r, err := d.request(ctx, b, m.DriveMount, pid)
	if ensurer, ok := d.cfg.Mounter.(Ensurer); err == nil && ok {
		existed, err = ensurer.Ensure(ctx, r)
	} else if err == nil {
		err = d.cfg.Mounter.Mount(ctx, r)
	}
	switch errs.KindOf(err) {
	case errs.Access, errs.NotExist, errs.Exist, errs.Refused:
		return false, err.Error(), d.cfg.Mounter.Block(ctx, b.rec.Sandbox.ID, pid, m.MountPath)
	}
	return existed, "", err
}

func (d *Drives) tell(b *box, text string) {
	d.cfg.Log.Warn(text, "sandbox", b.rec.Sandbox.ID)
	d.cfg.Event(b.rec.Sandbox.spec(), text)
}
