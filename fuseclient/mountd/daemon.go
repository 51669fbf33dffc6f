//go:build linux

package mountd

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/daemon"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/errs"
	"agentdrive/internal/obs"
)

// Limits of the daemon.
const (
	lockWait  = 5 * time.Second  // for the previous daemon of the directory to let go
	stopFlush = 30 * time.Second // for the flush after a signal; the mount stays if it fails
	// disconnectWait is how long the kernel may take to end the connection after an
	// unmount. If it does not, the filesystem is still mounted somewhere else.
	disconnectWait = 5 * time.Second
)

// heldDaemon is the keeper's scope for the daemon's lock.
const heldDaemon = "daemon"

type umountArgs struct {
	Mode Mode `json:"mode"`
}

// server serves one mount.
//
// Lock order: unmountMu, then mu.
type server struct {
	reg Registry
	cfg Config
	fs  Filesystem
	log *log.Logger

	disconnected chan struct{} // closed when the kernel has ended the connection
	ended        chan struct{} // closed when the filesystem is closed
	detached     chan struct{} // receives when a lazy unmount was done
	stopped      error         // result of the end; valid after ended

	unmountMu sync.Mutex // one unmount at a time; held while it flushes

	mu       sync.Mutex // guards the fields below; leaf
	rec      Record
	reported string // the Health.Lost that sync reported last
	discard  bool   // do not flush at the end
	cut      bool   // end the connection although files are open
	gone     bool   // unmounted on purpose
}

// Serve mounts c with serve and answers the control socket until it is
// unmounted. When ctx ends it stops the mount as in mode Stop. ready is called
// once the mount stands. The directory must exist and be empty.
func Serve(ctx context.Context, r Registry, c Config, serve ServeFunc, ready func()) error {
	lctx, cancel := context.WithTimeout(ctx, lockWait)
	defer cancel()
	process, err := daemon.Lock(c.Keeper, heldDaemon, func() (*lockfile.Lock, error) { return lockfile.Wait(lctx, r.file(Key(c.Dir), ".lock")) })
	if err != nil {
		return errs.E("mount", errs.Locked, c.Dir+" is served by another process", err)
	}
	defer process.Unlock()
	key := strings.TrimSuffix(filepath.Base(process.LockPath()), ".lock") // the previous daemon may have moved aside
	started := time.Now().UTC().Truncate(time.Second)
	if previous, err := r.load(key); err == nil && c.Keeper.Inherited() {
		started, c.Detached = previous.Started, previous.Detached
	}
	fs, err := serve(ctx, c)
	if err != nil {
		return err
	}
	d := &server{
		reg: r, cfg: c, fs: fs, log: log.New(obs.LogWriter(c.Log), "mount: ", log.LstdFlags|log.Lmsgprefix),
		disconnected: make(chan struct{}), ended: make(chan struct{}), detached: make(chan struct{}, 1),
		rec: Record{
			Version: recordVersion, Drive: c.Drive, Path: c.Path, Dir: c.Dir, Mode: c.Mode,
			AllowOther: c.AllowOther, Strict: c.Strict, ACL: c.ACL, Inotify: c.Inotify, Actor: c.Actor, Owner: c.Owner,
			Pid: os.Getpid(), Started: started, Detached: c.Detached,
		},
		gone: c.Detached,
	}
	err = process.Listen(r.files(key).Socket, daemon.Service{Handle: d.handle, Restart: d.restart})
	if err == nil {
		if err = d.storeRecord(key); err != nil {
			process.StopListening()
		}
	}
	if err != nil && c.Keeper.Inherited() {
		return err // the keeper tries again
	} else if err != nil {
		// Nobody has used the mount yet: nothing is lost.
		_ = unmount(c.Dir, unix.MNT_DETACH)
		_ = fs.Close()
		return err
	}
	go d.finish()
	process.Ready()
	ready()
	for done := ctx.Done(); ; {
		select {
		case <-done:
			done = nil
			go d.stop()
			continue
		case <-d.detached:
			if key, err = d.moveAside(process, key); err != nil {
				d.log.Print(err)
			}
			continue
		case <-d.ended:
		}
		break
	}
	process.StopListening()
	if err := r.remove(key); err != nil {
		d.log.Print(err)
	}
	return d.stopped
}

// storeRecord enters the mount in the registry.
func (d *server) storeRecord(key string) error {
	d.mu.Lock()
	rec := d.rec
	d.mu.Unlock()
	err := d.reg.store(key, rec)
	if err != nil && d.cfg.Keeper.Inherited() {
		d.log.Printf("cannot update the registry: %v", err) // a full disk must not end the mount
		return nil
	}
	return err
}

// moveAside continues under another key, so that the directory is free for a
// new mount. It returns the key in use, which after a failure may be the old one.
func (d *server) moveAside(process *daemon.Process, key string) (string, error) {
	old, aside := key, fmt.Sprintf("%s-%d", key, os.Getpid())
	err := process.Move(d.reg.files(aside), func() error { return d.storeRecord(aside) }, func() error {
		key = aside
		return d.reg.remove(old)
	})
	return key, err
}

// finish waits for the end of the connection and closes the filesystem.
func (d *server) finish() {
	err := d.fs.Wait()
	close(d.disconnected)
	d.mu.Lock()
	gone, discard, cut := d.gone, d.discard, d.cut
	d.mu.Unlock()
	if !gone {
		d.takeAway()
	}
	if !discard && !cut { // those have flushed, or shall not
		// No deadline: this process has the only copy. Mode Force ends the wait.
		ferr := d.fs.Flush(context.Background())
		d.set(func() { discard = d.discard })
		if ferr != nil && !discard {
			h := d.fs.Health()
			d.stopped = errs.E("mount", errs.Other, fmt.Sprintf("%d bytes of %d files are lost", h.DirtyBytes, h.DirtyFiles), ferr)
		}
	}
	if cerr := d.fs.Close(); cerr != nil && !cut && !discard && d.stopped == nil {
		d.stopped = cerr
	}
	if err != nil && !gone && d.stopped == nil {
		d.stopped = errs.E("mount", errs.Other, "lost the FUSE connection to the kernel", err)
	}
	close(d.ended)
}

// takeAway removes a mount whose connection was cut by somebody else: without
// a daemon it would answer ENOTCONN only. Holding the directory's lock, we know
// that a mount of ours there is this one.
func (d *server) takeAway() {
	ours, err := mountedHere(d.cfg.Dir)
	if err == nil && ours {
		err = unmount(d.cfg.Dir, unix.MNT_DETACH)
	}
	if err != nil && !errs.Is(err, errs.NotExist) {
		d.log.Print(err)
	}
}

// stop is mode Stop on behalf of a signal.
func (d *server) stop() {
	ctx, cancel := context.WithTimeout(context.Background(), stopFlush)
	defer cancel()
	if _, err := d.umount(ctx, Stop); err != nil {
		d.log.Printf("cannot stop: %v", err)
	}
}

func (d *server) handle(ctx context.Context, op string, args json.RawMessage) (any, error) {
	switch op {
	case "status":
		return d.status(), nil
	case "flush":
		return nil, d.fs.Flush(ctx)
	case "sync":
		return nil, d.sync(ctx)
	case "quiesce":
		return nil, d.quiesce(ctx, args)
	case "resume":
		return nil, d.fs.Resume(ctx)
	case "stats":
		return Metrics(d.fs.Stats()), nil
	case "umount":
		a, err := daemon.Args[umountArgs](op, args)
		if err != nil {
			return nil, err
		}
		out, err := d.umount(ctx, a.Mode)
		out.Lost = d.fs.Health().Lost
		return out, err
	}
	return nil, errs.E("mount", errs.Unsupported, "control operation "+op, nil)
}

// sync makes everything durable. Like syncfs(2), it also fails once for changes
// that were lost since the previous call.
func (d *server) sync(ctx context.Context) error {
	err := d.fs.Sync(ctx)
	lost := d.fs.Health().Lost
	d.mu.Lock()
	defer d.mu.Unlock()
	if err == nil && lost != d.reported {
		d.reported = lost
		return lostError("sync", lost)
	}
	return err
}

func lostError(op, text string) error {
	return errs.E(op, errs.IO, text, nil).WithHint("files written at that time may be short or missing; see the mount's log and write them again")
}

func (d *server) status() Status {
	st := Status{Health: d.fs.Health()}
	d.mu.Lock()
	st.Record = d.rec
	d.mu.Unlock()
	if st.Detached {
		st.State = StateDetached
	}
	return st
}

func (d *server) umount(ctx context.Context, mode Mode) (Outcome, error) {
	d.unmountMu.Lock()
	defer d.unmountMu.Unlock()
	d.mu.Lock()
	detached := d.rec.Detached
	d.mu.Unlock()
	var out Outcome
	var err error
	switch {
	case mode != Plain && mode != Lazy && mode != Force && mode != Stop:
		return out, errs.E("umount", errs.Invalid, "mode "+string(mode), nil)
	case mode == Force:
		err = d.force(&out, detached)
	default:
		if err := d.fs.Flush(ctx); err != nil {
			return out, err
		}
		if detached {
			err = d.endDetached(mode)
		} else {
			err = d.plain(&out, mode)
		}
	}
	if err != nil || out.Detached {
		return out, err
	}
	select {
	case <-d.ended:
		return out, d.stopped
	case <-ctx.Done():
		select {
		case <-d.ended: // ctx ended because the daemon does
			return out, d.stopped
		default:
		}
		return out, errs.E("umount", errs.Timeout, "waiting for the last requests", ctx.Err())
	}
}

// plain unmounts a flushed mount; if it is busy, the mode decides.
func (d *server) plain(out *Outcome, mode Mode) error {
	d.set(func() { d.gone = true })
	used, err := unmountUnused(d.cfg.Dir)
	if err == nil || errs.Is(err, errs.NotExist) {
		return d.awaitDisconnect(out, mode) // NotExist: somebody was faster
	}
	d.set(func() { d.gone = false })
	if !errs.Is(err, errs.Busy) {
		return err
	}
	out.Users = used
	if mode == Plain {
		return busy(d.cfg.Dir, out.Users)
	}
	d.set(func() { d.gone = true; d.rec.Detached = mode == Lazy })
	if err := unmount(d.cfg.Dir, unix.MNT_DETACH); err != nil {
		d.set(func() { d.gone = false; d.rec.Detached = false })
		return err
	}
	if mode == Lazy {
		out.Detached = true
		d.detached <- struct{}{}
		return nil
	}
	return d.cutOff()
}

// awaitDisconnect follows an unmount. A bind mount, or a mount namespace that was
// copied with the mount in it, keeps the connection open. The daemon then goes on
// as after a lazy unmount, unless it is being stopped.
func (d *server) awaitDisconnect(out *Outcome, mode Mode) error {
	select {
	case <-d.disconnected:
		return nil
	case <-time.After(disconnectWait):
	}
	out.Users = []string{"a bind mount or another mount namespace"}
	if mode == Stop {
		return d.cutOff()
	}
	d.set(func() { d.rec.Detached = true })
	out.Detached = true
	d.detached <- struct{}{}
	return nil
}

// force throws buffered data away and unmounts whoever is inside.
func (d *server) force(out *Outcome, detached bool) error {
	h := d.fs.Health()
	out.DiscardedBytes, out.DiscardedFiles = h.DirtyBytes, h.DirtyFiles
	d.set(func() { d.gone, d.discard = true, true })
	if !detached {
		out.Users = users(d.cfg.Dir)
		if err := unmount(d.cfg.Dir, unix.MNT_DETACH); err != nil && !errs.Is(err, errs.NotExist) {
			d.set(func() { d.gone, d.discard = false, false })
			return err
		}
	}
	return d.cutOff()
}

// endDetached ends a mount that is detached already.
func (d *server) endDetached(mode Mode) error {
	if mode != Stop {
		return errs.E("umount", errs.Busy, "detached, and files are still open", nil)
	}
	return d.cutOff()
}

// cutOff ends the connection below the open files.
func (d *server) cutOff() error {
	d.set(func() { d.cut = true })
	return d.fs.Close()
}

func (d *server) set(change func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	change()
}
