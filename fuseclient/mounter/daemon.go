package mounter

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"slices"
	"sync"
	"time"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/budget"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/daemon"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/errs"
	"agentdrive/internal/obs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
)

// Config of the daemon.
type Config struct {
	Dir     string   // see the package comment; mode 0700
	Servers []string // metadata servers
	Network rpc.Network
	Key     *trust.Key // the cluster's: allows mounts without a token
	Disk    fuseclient.DiskCache
	Log     *slog.Logger
	Metrics *obs.Registry // nil: one of its own
	// Helper is the arguments with which this program calls nsmount.Help.
	// Without them, nothing can be mounted inside another mount.
	Helper []string
	// Inside creates file systems within the sandboxes' user namespaces, as
	// before Linux 6.12, even if the kernel supports id-mapped FUSE mounts.
	Inside bool
	// Holder is the link to the keeper, which keeps the mounts for the next
	// daemon and may have the previous daemon's. It may be nil.
	Holder *keeper.Link
	Guest  Guest // zero on a host
	// MinSharedSize is the size from which files use shared pages; default meta.MinSharedSize.
	MinSharedSize *uint64
	// Memory is the budget in bytes for all caches and buffered writes. With 0, each mount has only its own limits.
	Memory int
}

// abortWait bounds the wait for mounts to end once their buffered writes are
// discarded.
const abortWait = 30 * time.Second

// server serves the mounts of a host. A sandbox's lock is taken before mu.
type server struct {
	cfg           Config
	link          *fuseclient.Link
	meter         *fuseclient.Meter // of all mounts together
	pages         *kernel.SharedPages
	budget        *budget.Budget  // may be nil
	flushCtx      context.Context // ends when unpublished writes are discarded
	discardWrites context.CancelFunc
	ended         chan struct{} // closed to end the daemon
	end           sync.Once

	mu        sync.Mutex // guards the fields below; leaf
	sandboxes map[string]*sandboxMounts
	serving   map[string]*mount // by device, "major:minor"
	stopping  bool
}

// sandboxMounts holds the mounts of one sandbox.
type sandboxMounts struct {
	lock    chan struct{} // a cancellable mutex for changing the mounts; receive to lock
	mounts  map[string]*mount
	leaving []*mount                // detached or aborted, but their sessions are still open
	nested  map[string]*nestedPoint // mount points inside other mounts, by path
}

// Serve runs the daemon until ctx ends or it is told to stop. ready is called
// once it answers. errs.Locked: another one runs.
func Serve(ctx context.Context, cfg Config, ready func()) error {
	process, err := daemon.Lock(cfg.Holder, "daemon", func() (*lockfile.Lock, error) { return lockfile.Try(files(cfg.Dir).Lock) })
	if err != nil {
		return err
	}
	defer process.Unlock()
	link, err := fuseclient.NewLink(fuseclient.LinkConfig{
		Servers: cfg.Servers, Network: cfg.Network, Key: cfg.Key, Disk: cfg.Disk, Log: cfg.Log, Server: cfg.Guest.Cluster,
		Cache: int64(cmp.Or(cfg.Guest.Buffer, budget.Blocks(cfg.Memory))), SharedFiles: budget.SharedFiles(cfg.Memory),
	})
	if err != nil {
		return err
	}
	if cfg.Metrics == nil {
		cfg.Metrics = obs.NewRegistry()
	}
	d := &server{
		cfg: cfg, link: link, meter: fuseclient.NewMeter(cfg.Metrics), ended: make(chan struct{}),
		sandboxes: map[string]*sandboxMounts{}, serving: map[string]*mount{},
	}
	d.flushCtx, d.discardWrites = context.WithCancel(context.Background())
	defer d.discardWrites()
	d.startBudget()
	if err := d.takeOver(ctx); err != nil {
		return errors.Join(err, link.Close())
	}
	if err := os.RemoveAll(file(cfg.Dir, discardedFile)); err != nil { // after the takeover, which must not wait for this disk
		return errors.Join(err, link.Close())
	}
	warm := make(chan struct{})
	go func() {
		defer close(warm)
		if cfg.Guest.Cluster != nil { // it has no predecessor, and Warm needs the key
			return
		}
		ctx, cancel := context.WithTimeout(d.flushCtx, abortWait)
		defer cancel()
		if n := fuseclient.EndAbandoned(ctx, file(cfg.Dir, "sessions"), func(string) (rpc.Network, error) { return cfg.Network, nil }); n > 0 {
			cfg.Log.Info("ended the sessions of a previous daemon", "sessions", n)
		}
		if err := link.Warm(d.flushCtx); err != nil && d.flushCtx.Err() == nil {
			cfg.Log.Warn("cannot connect to the servers before the first mount", "err", err)
		}
	}()
	if err := process.Listen(files(cfg.Dir).Socket, daemon.Service{Handle: d.handle, Restart: d.restart}); err != nil {
		return errors.Join(err, link.Close())
	}
	process.Ready()
	ready()
	select {
	case <-d.ended:
	case <-ctx.Done():
		// No deadline: this process has the only copy of buffered writes. A stop
		// request that discards them ends the wait.
		cfg.Log.Info("flushing all mounts before exiting")
		if err := d.stop(d.flushCtx, false); err != nil {
			cfg.Log.Error("buffered writes were lost", "err", err)
			abort, cancel := context.WithTimeout(context.Background(), abortWait)
			defer cancel()
			if err := d.stop(abort, true); err != nil {
				cfg.Log.Error("mounts did not end", "err", err)
			}
		}
	}
	d.discardWrites()
	<-warm
	return errors.Join(process.StopListening(), d.pages.Close(), link.Close())
}

func (d *server) handle(ctx context.Context, op string, args json.RawMessage) (any, error) {
	switch op {
	case "mount", "mount-on-host": // older daemons do not know the second
		r, err := daemon.Args[Request](op, args)
		if err != nil {
			return nil, err
		}
		return d.mount(ctx, r)
	case "lower":
		r, err := daemon.Args[Request](op, args)
		if err != nil {
			return nil, err
		}
		return nil, d.mountLower(ctx, r)
	case "unmount", "block", "release", "flush":
		p, err := daemon.Args[mountRef](op, args)
		if err != nil {
			return nil, err
		}
		do := map[string]func(context.Context, mountRef) error{"unmount": d.unmount, "block": d.block, "release": d.release, "flush": d.flushAt}[op]
		return nil, do(ctx, p)
	case "quiesce", "disown", "resume":
		force, err := daemon.Args[bool](op, args)
		if err != nil {
			return nil, err
		}
		return nil, d.applyToAll(ctx, op, force)
	case "tokens":
		tokens, err := daemon.Args[[]string](op, args)
		if err != nil {
			return nil, err
		}
		return nil, d.replaceTokens(tokens)
	case "list":
		return d.list(), nil
	case "metrics":
		return d.cfg.Metrics.Snapshot(), nil
	case "watch":
		select {
		case <-ctx.Done(): // the caller has gone, or a signal ends the daemon
		case <-d.ended:
		}
		return true, nil
	case "stop":
		s, err := daemon.Args[stopRequest](op, args)
		if err != nil {
			return nil, err
		}
		return nil, d.stop(ctx, s.Discard)
	}
	return nil, errs.E("mounter", errs.Unsupported, "control operation "+op, nil)
}

func (d *server) list() []Status {
	d.mu.Lock()
	var all []*mount
	leaving := map[*mount]bool{}
	for _, b := range d.sandboxes {
		for _, m := range b.mounts {
			all = append(all, m)
		}
		for _, m := range b.leaving {
			all = append(all, m)
			leaving[m] = true
		}
	}
	d.mu.Unlock()
	out := []Status{}
	for _, m := range all {
		s := Status{Mount: m.Mount, State: Mounted, Daemon: os.Getpid(), Session: uint64(m.client.CurrentSession())}
		s.ReadOnly, s.Over = m.client.Mode() == meta.ReadOnly, m.client.Over()
		if state, why := m.client.State(); state != core.StateReady {
			s.State, s.Why = Waiting, why
		}
		if leaving[m] {
			s.State = Detached
		}
		_, dirty := m.client.Unpublished()
		s.DirtyBytes = int64(dirty)
		out = append(out, s)
	}
	slices.SortFunc(out, func(a, b Status) int {
		return cmp.Or(cmp.Compare(a.Sandbox, b.Sandbox), cmp.Compare(a.At, b.At), cmp.Compare(a.Session, b.Session))
	})
	return out
}

// stop flushes all mounts, aborts their connections and ends the daemon. The
// mounts stay attached, and calls on them fail.
func (d *server) stop(ctx context.Context, discard bool) error {
	d.mu.Lock()
	d.stopping = true // no more mounts
	var all []*mount
	for _, b := range d.sandboxes {
		all = append(all, b.leaving...)
		for _, m := range b.mounts {
			all = append(all, m)
		}
	}
	d.mu.Unlock()
	if discard {
		d.discardWrites()
	} else if err := forEachMount(all, func(m *mount) error { return m.flush(ctx) }); err != nil {
		d.mu.Lock()
		d.stopping = false
		d.mu.Unlock()
		return err
	}
	err := forEachMount(all, func(m *mount) error {
		if err := m.tree.Abort(); err != nil {
			return err
		}
		select {
		case <-m.closed:
			return nil
		case <-ctx.Done():
			return errs.E("mounter.stop", errs.Timeout, "the end of "+m.name, ctx.Err())
		}
	})
	if err == nil {
		d.end.Do(func() { close(d.ended) })
	}
	return err
}

// forEachMount calls fn for all mounts concurrently and joins the errors.
func forEachMount(all []*mount, fn func(*mount) error) error {
	failed := make([]error, len(all))
	var wg sync.WaitGroup
	for i, m := range all {
		wg.Go(func() { failed[i] = fn(m) })
	}
	wg.Wait()
	return errors.Join(failed...)
}

// flushError explains an error from a flush that did not finish in time.
func flushError(err error) error {
	if err == nil || !errs.Is(err, errs.Interrupted) && !errs.Is(err, errs.Timeout) {
		return err
	}
	return errs.E("mounter.flush", errs.Timeout, "buffered writes could not be brought to the servers in time", err).
		WithHint("see `agentdrive status`, and try again when the servers are back")
}
