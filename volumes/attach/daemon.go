package attach

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"agentdrive/internal/daemon"
	"agentdrive/internal/daemon/ioflusher"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/errs"
	"agentdrive/volumes"
)

// Operations of the control socket.
const (
	opCheck  = "check"  // result: detaching, or nothing
	opDetach = "detach" // result: the "unclean" of Host.Detach
)

const detaching = "detaching"

const (
	lockWait   = time.Second // for a daemon that is exiting
	retryPause = time.Second
)

// frontend presents a disk to its user.
type frontend interface {
	// grow applies the disk's new size.
	grow(ctx context.Context) error
	// stop writes the user's cached data to the disk and disconnects the user.
	// After errs.Busy it continues to work.
	stop(stopOptions) error
}

// server serves one attachment.
type server struct {
	disk   *volumes.Disk
	log    *slog.Logger
	keeper *keeper.Link

	stopping atomic.Bool // a detach is in progress or done

	mu           sync.Mutex // serializes growing and detaching; held across I/O
	frontend     frontend   // nil once detached
	closeErr     error
	disconnected error // why the user was not stopped, but cut off
	detached     chan struct{}
}

// Serve attaches a volume in this process, calls ready, and returns when the volume
// has been detached. When ctx ends it detaches as soon as the volume is not busy.
func (h *Host) Serve(ctx context.Context, r Request, log *slog.Logger, ready func(Attachment)) (err error) {
	if err := r.checkCaller(); err != nil {
		return err
	}
	held := h.Holder.Scope("volume")
	_, delegated := h.Catalog.Holder()
	process, err := daemon.Lock(h.Holder, "volume", func() (*lockfile.Lock, error) { return h.lock(ctx, r, r.Steal && !delegated) })
	if err != nil {
		return err
	}
	defer process.Unlock()
	if r.Socket == "" && !ioflusher.Active() {
		log.Warn("the daemon is not an I/O flusher, which needs CAP_SYS_RESOURCE and Linux 5.6; " +
			"the volume may stall when memory is short")
	}
	if h.Holder.Inherited() {
		return h.takeOver(ctx, process, r, log)
	}
	a, err := h.begin(ctx, r)
	if err != nil {
		return err
	}
	a.Pid = os.Getpid()
	if h.Holder != nil {
		a.Group = syscall.Getpgrp()
	}
	if err := h.save(a); err != nil {
		return err
	}
	serving, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	defer func() { err = errors.Join(err, h.finish(serving, r.Ref)) }()
	d := &server{log: log, keeper: h.Holder, detached: make(chan struct{})}
	if d.disk, err = h.open(ctx, a); err != nil {
		return err
	}
	d.disk.EnterReserve(ctx)
	if r.Socket != "" {
		d.frontend, err = startExport(serving, d.disk, r, log)
	} else {
		d.frontend, a.Device, err = startLoop(serving, d.disk, r, &loop{image: h.file(r.Ref, ".img"), held: held}, log)
	}
	if err == nil {
		err = h.save(a)
	}
	if err != nil {
		return err
	}
	d.restrict()
	if err := process.Listen(h.files(r.Ref).Socket, daemon.Service{Handle: d.handle, Restart: d.restart}); err != nil {
		return err
	}
	defer process.StopListening()
	health := h.newHealthReporter(d, a)
	if err := health.report(ctx); err != nil {
		log.Warn("cannot record the volume's health; will retry", "err", err)
	}
	d.offerFreezes(serving, r)
	go health.run(serving)
	go d.awaitSpace(serving)
	go d.shutDownWhenFenced(serving, h, a)
	go d.followSize(serving)
	process.Ready()
	ready(a)
	return d.wait(ctx)
}

func (r Request) checkCaller() error {
	if err := r.Check(); err != nil {
		return err
	}
	if r.Socket == "" && os.Geteuid() != 0 {
		return errs.E("", errs.Permission, "attaching a volume needs root", nil).WithHint("run as root, or use `agentdrive volume serve`")
	}
	return nil
}

// begin returns the attachment that a new daemon serves.
func (h *Host) begin(ctx context.Context, r Request) (Attachment, error) {
	token, delegated := h.Catalog.Holder()
	if !delegated {
		return h.prepare(ctx, r)
	}
	a, err := h.Get(r.Ref)
	if errs.Is(err, errs.NotExist) || err == nil && (a.Token != token || a.Request != r) {
		return a, errDetachedMeanwhile(r.Ref)
	}
	return a, err
}

func (h *Host) open(ctx context.Context, a Attachment) (*volumes.Disk, error) {
	o := a.openOptions()
	o.Keeper = h.Holder.Scope("volume")
	return h.Catalog.Open(ctx, a.Ref, o)
}

func (h *Host) finish(ctx context.Context, ref volumes.Ref) error {
	ctx, cancel := context.WithTimeout(ctx, forceTimeout)
	defer cancel()
	return h.cleanUp(ctx, ref)
}

// lock takes the volume's lock on this host.
func (h *Host) lock(ctx context.Context, r Request, steal bool) (*lockfile.Lock, error) {
	if err := os.MkdirAll(h.Dir, 0o700); err != nil {
		return nil, err
	}
	if a, err := h.Get(r.Ref); steal && err == nil {
		if a.Pid != 0 && (a.Dir != r.Dir || a.Socket != r.Socket) {
			if err := r.checkTarget(); err != nil {
				return nil, err
			}
		}
		if _, err := h.Detach(ctx, r.Ref, Force); err != nil && !errs.Is(err, errs.NotExist) {
			return nil, err
		}
	}
	for { // without an attachment, the lock is that of a process that is starting or ending
		attempt, cancel := context.WithTimeout(ctx, lockWait)
		lock, err := lockfile.Wait(attempt, h.file(r.Ref, ".lock"))
		cancel()
		if err == nil {
			return lock, nil
		}
		switch a, getErr := h.Get(r.Ref); {
		case getErr == nil:
			return nil, errs.E("", errs.Busy, "volume "+r.Name+" is already attached to "+a.Holder()+" on this host", nil).
				WithHint("detach it first, or take it over with --steal")
		case !errs.Is(getErr, errs.NotExist):
			return nil, getErr
		case !errs.Is(err, errs.Timeout) || ctx.Err() != nil:
			return nil, err
		}
	}
}

// checkTarget finds mistakes in the request before another holder is fenced.
func (r Request) checkTarget() error {
	switch {
	case r.Dir != "":
		return prepareMountPoint(r.Dir)
	case r.Socket != "":
		return checkSocket(r.Socket)
	}
	return nil
}

// Holder names the attachment as the volume's record does.
func (a Attachment) Holder() string { return cmp.Or(a.Tenant, a.Dir, a.Socket, "a loop device") }

func (a Attachment) openOptions() volumes.OpenOptions {
	o := volumes.OpenOptions{Holder: a.Holder(), Steal: a.Steal, Token: a.Token}
	switch {
	case a.Dir == "" && !a.ReadOnly:
		o.Access = volumes.RawWrite
	case a.Tenant != "" && a.Dir != "": // the host does not mount a read-only device
		o.Access = volumes.TenantMount
	}
	return o
}

func (d *server) wait(ctx context.Context) error {
	select {
	case <-d.detached:
	case <-ctx.Done():
		o := stopOptions{IgnoreCopies: true}
		for err := d.detach(o); err != nil; err = d.detach(o) {
			d.log.Warn("cannot detach yet; will retry", "err", err)
			time.Sleep(retryPause)
		}
	}
	return d.closeErr
}

func (d *server) handle(_ context.Context, op string, args json.RawMessage) (any, error) {
	switch op {
	case opCheck:
		if err := d.disk.Err(); err != nil {
			return nil, errs.E("", errs.IO, "", err).WithHint("detach the volume and attach it again")
		}
		if d.stopping.Load() {
			return detaching, nil
		}
		return nil, nil
	case opDetach:
		o := stopOptions{IgnoreCopies: true} // as earlier programs expect, which send none
		if len(args) > 0 {
			if err := json.Unmarshal(args, &o); err != nil {
				return nil, errs.E("detach", errs.Invalid, "", err)
			}
		}
		if err := d.detach(o); err != nil {
			return "", err
		}
		if unclean := cmp.Or(d.closeErr, d.disconnected); unclean != nil {
			return unclean.Error(), nil
		}
		return "", nil
	}
	return nil, errs.E("volume", errs.Unsupported, "control operation "+op, nil)
}

// detach has no deadline: this process has the only copy of unflushed writes.
func (d *server) detach(o stopOptions) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.frontend == nil {
		return nil
	}
	d.stopping.Store(true)
	err := d.frontend.stop(o)
	if errs.Is(err, errs.Busy) && o.EvenIfBusy {
		d.disconnected = err
	} else if err != nil && d.disk.Err() == nil {
		d.stopping.Store(false)
		// The caller may kill us next.
		return errors.Join(err, d.disk.Flush(context.Background()))
	}
	d.frontend, d.closeErr = nil, d.disk.Close(context.Background())
	close(d.detached)
	return nil
}

// followSize applies each resize until ctx ends or the volume is no longer ours.
func (d *server) followSize(ctx context.Context) {
	for {
		err := d.disk.AwaitGrowth(ctx)
		if err == nil {
			err = d.grow(ctx)
		}
		if ctx.Err() != nil || errs.Is(err, errs.Stale) || errs.Is(err, errs.NotExist) {
			return
		} else if err != nil {
			d.log.Warn("cannot follow the volume's size; will retry", "err", err)
			time.Sleep(retryPause)
		}
	}
}

func (d *server) grow(ctx context.Context) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.frontend == nil {
		return nil
	}
	err := d.frontend.grow(ctx)
	d.log.Info("volume resized", "bytes", d.disk.Size(), "err", err)
	return d.disk.ReportResize(ctx, err)
}
