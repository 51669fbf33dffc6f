package attach

import (
	"context"
	"errors"
	"log/slog"
	"os"

	"agentdrive/internal/daemon"
	"agentdrive/internal/errs"
	"agentdrive/internal/fusetransport"
	"agentdrive/volumes/internal/diskfile"
)

// takeOver is Serve for a daemon that replaces a dead one. Until it is ready, an error
// leaves everything in place for the next attempt.
func (h *Host) takeOver(ctx context.Context, process *daemon.Process, r Request, log *slog.Logger) error {
	a, err := h.Get(r.Ref)
	if errs.Is(err, errs.NotExist) { // it died after detaching
		process.Ready()
		return nil
	} else if err != nil {
		return err
	}
	serving, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	d := &server{log: log, keeper: h.Holder, detached: make(chan struct{})}
	if d.disk, err = h.open(ctx, a); err != nil {
		return err
	}
	if r.Socket != "" {
		d.frontend, err = startExport(serving, d.disk, r, log)
	} else {
		d.frontend, err = h.takeOverLoop(serving, d, a)
	}
	if err != nil {
		return err
	}
	if d.frontend == nil {
		// As after a power cut, but with all writes that were acknowledged.
		process.Ready()
		err := errs.E("volume", errs.IO, "the device failed with its daemon, because this kernel is older than Linux 6.9", nil)
		return errors.Join(err.WithHint("detach the volume and attach it again"), d.disk.Flush(ctx))
	}
	a.Pid = os.Getpid()
	if err := h.save(a); err != nil {
		log.Warn("cannot record the new daemon", "err", err)
	}
	if err := process.Listen(h.files(r.Ref).Socket, daemon.Service{Handle: d.handle, Restart: d.restart}); err != nil {
		return err
	}
	defer process.StopListening()
	go h.newHealthReporter(d, a).run(serving)
	go d.offerFreezes(serving, r)
	go d.awaitSpace(serving)
	go d.shutDownWhenFenced(serving, h, a)
	go func() {
		if err := d.finishResize(serving); err != nil {
			log.Warn("cannot apply the volume's size", "err", err)
		}
		d.followSize(serving)
	}()
	process.Ready()
	return errors.Join(d.wait(ctx), h.finish(serving, r.Ref))
}

// takeOverLoop returns nil if the loop device has lost its file.
func (h *Host) takeOverLoop(ctx context.Context, d *server, a Attachment) (f frontend, err error) {
	l := &loop{image: h.file(a.Ref, ".img"), device: a.Device, held: h.Holder.Scope("volume")}
	backing, err := l.backing(d.disk, a.Request)
	if err == nil && l.overlay != nil {
		err = l.overlay.Seal() // it is new if the previous daemon was of an earlier release
	}
	if err != nil {
		return nil, err
	}
	if l.file, err = diskfile.TakeOver(ctx, backing, l.held, d.log); l.file == nil {
		return nil, err
	}
	if a.Dir == "" {
		return l, nil
	}
	return &ext4{loop: l, disk: d.disk, dir: a.Dir, readOnly: a.ReadOnly}, nil
}

// finishResize repeats a resize that the previous daemon may have begun.
func (d *server) finishResize(ctx context.Context) error {
	if d.disk.Size() == d.disk.Volume().Status.Holder.Size {
		return nil
	}
	return d.grow(ctx)
}

func (d *server) restart(_ context.Context, replace func() error) error {
	d.mu.Lock() // not during a resize or a detach
	defer d.mu.Unlock()
	if _, nbd := d.frontend.(*export); d.keeper != nil && !nbd && !fusetransport.Kept(d.keeper.Scope("volume")) {
		return errs.E("restart", errs.Unsupported, "the device would fail, because this kernel is older than Linux 6.9", nil).
			WithHint("detach the volume and attach it again")
	}
	return replace()
}
