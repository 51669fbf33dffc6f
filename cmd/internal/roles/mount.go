package roles

import (
	"cmp"
	"context"
	"errors"
	"os"
	"sync"
	"time"

	"agentdrive/cmd/internal/session"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/kernel"
	"agentdrive/fuseclient/mountd"
	"agentdrive/fuseclient/mounter"
	"agentdrive/internal/errs"
	"agentdrive/internal/obs"
	"agentdrive/internal/procs"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/meta"
)

// Serve opens a session and shows it in a directory.
func (r Runner) Serve(ctx context.Context, c session.Target) (mountd.Filesystem, error) {
	log, err := logger(c.Log, "text", c.LogLevel)
	if err != nil {
		return nil, err
	}
	reg := r.registry("mount")
	done := obs.Waiting(log.With("servers", c.Servers), "the metadata servers")
	client, err := c.Open(ctx, fuseclient.Config{
		Meter: fuseclient.NewMeter(reg), Drive: c.Drive, Path: c.Path, MaxFiles: c.MaxFiles,
		CreatePath: c.Mode != meta.ReadOnly, Mode: c.Mode, Strict: c.Strict, WriteLog: true, Dir: c.Dir, Actor: c.Actor, AllowOther: c.AllowOther, Log: log,
		Disk: fuseclient.DiskCache{Path: c.CacheFile, Size: c.CacheSize, Metrics: reg}, Holder: c.Keeper.Scope(mountd.HeldMount),
	})
	done()
	if err != nil {
		return nil, err
	}
	cfg := kernel.Config{
		Dir: c.Dir, Root: client.Root().Ino, Source: "agentdrive:" + c.Drive,
		Mode: c.Mode, AllowOther: c.AllowOther, Logger: log, Metrics: reg, Locks: true, ACL: c.ACL, Events: c.Inotify, Spin: kernel.DefaultSpin,
		Holder: c.Keeper.Scope(mountd.HeldMount),
	}
	if uid := os.Geteuid(); uid != 0 { // else a new drive, which is root's, would be closed to him
		cfg.RootUID, cfg.RootGID = uint32(uid), uint32(os.Getegid())
	}
	var m *kernel.Mount
	if client.Inherited() {
		m, err = takeOver(ctx, c.Config, client, cfg)
	} else {
		m, err = mountNew(ctx, client, cfg)
	}
	if err != nil {
		return nil, err
	}
	procs.AddSpare()
	procs.ShareProcessors()
	procs.PaceCollector()
	f := &filesystem{client: client, mount: m, metrics: reg, stopMetrics: func() {}}
	if c.Metrics != "" {
		ln, err := listenMetrics(c.Metrics)
		for try := 0; err != nil && client.Inherited() && try < 20; try++ {
			time.Sleep(100 * time.Millisecond) // the previous daemon may not have exited yet
			ln, err = listenMetrics(c.Metrics)
		}
		switch {
		case err == nil:
			f.stopMetrics = serveMetrics(reg, ln, log)
		case client.Inherited():
			log.Error("cannot serve metrics", "err", err)
		default:
			return nil, errors.Join(err, f.Close())
		}
	}
	return f, nil
}

func mountNew(ctx context.Context, client session.Session, cfg kernel.Config) (*kernel.Mount, error) {
	if err := client.ReachChunkServers(ctx, session.ReachTimeout); err != nil {
		closing, cancel := context.WithTimeout(ctx, closeWait)
		defer cancel()
		_ = client.Close(closing) // unused; the session expires otherwise
		return nil, err
	}
	m, err := kernel.New(client.Client, cfg)
	if err != nil {
		ended, cancel := context.WithCancel(ctx)
		cancel()                // nothing is buffered: do not wait for the servers
		_ = client.Close(ended) // only reports that it has not waited
		return nil, err
	}
	return m, nil
}

// takeOver continues a dead daemon's mount. If its connection could not be kept, it
// stores the buffered writes and mounts the drive again.
func takeOver(ctx context.Context, c mountd.Config, client session.Session, cfg kernel.Config) (*kernel.Mount, error) {
	if kernel.CanTakeOver(cfg.Holder) {
		d, err := kernel.TakeOver(client.Client, cfg)
		if err != nil {
			return nil, err
		}
		return d.Mount, nil
	}
	client.TakeOver(nil)
	if !c.Detached {
		if m, err := kernel.Remount(client.Client, cfg); m != nil || err != nil {
			cfg.Logger.Warn("the connection was lost with the previous daemon; mounting again. Files that were open fail with ENOTCONN")
			return m, err
		}
	}
	c.Keeper.Ready() // it needs no further attempt
	return nil, errors.Join(errs.E("mount", errs.Expired, c.Dir+" is no longer mounted", nil), client.Close(ctx))
}

// Mounter serves the drives in the sandboxes of this host.
func (r Runner) Mounter(ctx context.Context, c MounterConfig, ready func()) error {
	log, err := logger(c.Log, "text", c.LogLevel)
	if err != nil {
		return err
	}
	procs.AddSpare()
	procs.PaceCollector()
	reg := r.registry("mounter")
	guests, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	return mounter.Serve(ctx, mounter.Config{
		Dir: c.Dir, Servers: c.Servers, Network: rpc.TCP{}, Key: c.Key, Log: log, Metrics: reg,
		Disk:   fuseclient.DiskCache{Path: c.CacheFile, Size: c.CacheSize, KeepFree: c.KeepFree, Metrics: reg},
		Helper: []string{MountHelper}, Holder: c.Keeper, Memory: cmp.Or(c.Memory, mounter.DefaultMemory()),
	}, func() {
		if err := serveGuests(guests, c, log); err != nil {
			log.Error("virtual machines cannot reach their drives", "err", err)
		}
		ready()
	})
}

// filesystem is a mount of ours as mountd sees it.
type filesystem struct {
	client      session.Session
	mount       *kernel.Mount
	metrics     *obs.Registry
	stopMetrics func()
	once        sync.Once
	err         error
}

// Flush implements mountd.Filesystem. A session that the servers have ended for
// good has nothing to flush: that must not keep the mount.
func (f *filesystem) Flush(ctx context.Context) error {
	err := f.client.Drain(ctx)
	if f.client.Over() {
		return nil
	}
	return err
}

// Sync implements mountd.Filesystem.
func (f *filesystem) Sync(ctx context.Context) error { return f.client.Drain(ctx) }

// Quiesce implements mountd.Filesystem.
func (f *filesystem) Quiesce(ctx context.Context, force bool) error {
	return f.client.Quiesce(ctx, force)
}

// Resume implements mountd.Filesystem.
func (f *filesystem) Resume(ctx context.Context) error { return f.client.Resume(ctx) }

// Health implements mountd.Filesystem.
func (f *filesystem) Health() mountd.Health {
	h := mountd.Health{Session: uint64(f.client.CurrentSession()), State: mountd.StateMounted, Ended: f.client.Over()}
	h.ReadOnly = f.client.Mode() == meta.ReadOnly
	if state, text := f.client.State(); state != core.StateReady {
		h.State, h.Why = mountd.StateWaiting, text
	}
	if err := f.client.Refusal(); err != nil {
		h.State, h.Why = mountd.StateWaiting, err.Error()
	}
	if err := f.client.Lost(); err != nil {
		h.Lost = err.Error()
		h.Why = cmp.Or(h.Why, h.Lost)
	}
	h.Why = cmp.Or(h.Why, f.mount.EventWarnings())
	files, bytes := f.client.Unpublished()
	h.DirtyFiles, h.DirtyBytes = int64(files), int64(bytes)
	return h
}

// Stats implements mountd.Filesystem.
func (f *filesystem) Stats() []obs.Sample { return f.metrics.Snapshot() }

// Wait implements mountd.Filesystem.
func (f *filesystem) Wait() error {
	f.mount.Wait()
	return nil
}

// closeWait is how long the end of the session may take; the servers end it
// by themselves otherwise.
const closeWait = 4 * time.Second

// Close implements mountd.Filesystem. A session that cannot be ended now, for
// the servers are away, ends by itself: that is no failure of the unmount.
func (f *filesystem) Close() error {
	f.once.Do(func() {
		f.stopMetrics()
		if f.err = f.mount.Abort(); f.err != nil {
			return // it may live for ever: do not wait for its end
		}
		f.mount.Wait()
		ctx, cancel := context.WithTimeout(context.Background(), closeWait)
		defer cancel()
		if state, _ := f.client.State(); state != core.StateReady {
			cancel() // nobody listens
		}
		over := f.client.Over()
		if err := f.client.Close(ctx); err != nil && !over && !errs.Is(err, errs.Interrupted) {
			f.err = errors.Join(f.err, err)
		}
	})
	return f.err
}
