//go:build linux

package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/url"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"time"

	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/roles"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/daemon/background"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/errs"
	"agentdrive/internal/obs"
	"agentdrive/internal/procs"
	"agentdrive/internal/rpc"
	"agentdrive/volumes"
	"agentdrive/volumes/attach"
)

func volumeHost(in *Input, c *volumes.Catalog) (*attach.Host, error) {
	d, err := dataDir(in)
	if err != nil {
		return nil, err
	}
	list, err := servers(in)
	if err != nil {
		return nil, err
	}
	if err := d.Make(); err != nil {
		return nil, err
	}
	return roles.VolumeHost(d, c, list, cmp.Or(in.key, d.KeyFile()))
}

func (o *volumeOptions) attachRequest(in *Input) attach.Request {
	return attach.Request{Ref: volumeRef(in), ReadOnly: o.readOnly, Steal: o.steal}
}

func (o *volumeOptions) runVolumeAttach(ctx context.Context, a *App, in *Input) (err error) {
	if o.raw == (len(in.Args) == 2) {
		return usage("give either a directory or --raw").WithHint(seeHelp(find("volume attach")))
	}
	r := o.attachRequest(in)
	if !o.raw {
		if r.Dir, err = mountd.Canonical(in.Args[1]); err != nil {
			return err
		}
	}
	return a.withCatalog(ctx, in, func(ctx context.Context, c *volumes.Catalog) error {
		v, err := c.Get(ctx, r.Ref)
		if err != nil {
			return err
		}
		h, err := volumeHost(in, c)
		if err != nil {
			return err
		}
		attached, err := h.Attach(ctx, r)
		if err != nil {
			return cmp.Or(writeLogFailure(ctx, c, v), err)
		}
		if r.Dir == "" {
			return a.result(attached, "%s", attached.Device)
		}
		a.noteResizeError(ctx, c, r.Ref)
		return a.result(attached, "volume %s is mounted on %s", r.Name, r.Dir)
	})
}

// noteResizeError says why a mounted filesystem has not grown.
func (a *App) noteResizeError(ctx context.Context, c *volumes.Catalog, ref volumes.Ref) {
	v, err := c.Get(ctx, ref)
	if err == nil && v.Status.Holder != nil && v.Status.Holder.ResizeError != "" {
		a.note("the filesystem of %s is smaller than the volume: %s", ref.Name, v.Status.Holder.ResizeError)
	}
}

func (o *volumeOptions) runVolumeDetach(ctx context.Context, a *App, in *Input) error {
	return a.withCatalog(ctx, in, func(ctx context.Context, c *volumes.Catalog) error {
		h, err := volumeHost(in, c)
		if err != nil {
			return err
		}
		ref, mode := volumeRef(in), attach.Clean
		if o.force {
			mode = attach.Force
		} else if held, err := h.Get(ref); err == nil && held.Tenant != "" {
			return errs.E("", errs.Busy, "volume "+ref.Name+" is in use by "+held.Tenant, nil).WithHint("delete that workload, or use --force")
		}
		unclean, err := h.Detach(ctx, ref, mode)
		switch {
		case err != nil:
			return err
		case unclean != "" && mode == attach.Clean:
			return errs.E("", errs.IO, uncleanDetach(ref, unclean), nil).
				WithHint("ext4 recovers its flushed data at the next attach, unless `agentdrive volume list` shows a failure")
		case unclean != "":
			a.note("%s", uncleanDetach(ref, unclean))
		}
		return a.result(map[string]string{"detached": ref.Name, "unclean": unclean}, "volume %s detached", ref.Name)
	})
}

func uncleanDetach(ref volumes.Ref, why string) string {
	return "volume " + ref.Name + " is detached, but writes since its last flush may be lost: " + why
}

// detachVolumes detaches all volumes of d, before its servers are stopped.
func (a *App) detachVolumes(ctx context.Context, d cluster.Dir, force bool) error {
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
			a.note("%s", uncleanDetach(attached.Ref, unclean[i]))
		}
	}
	if err != nil {
		return errs.E("", errs.Other, "cannot detach all volumes; the servers were not stopped", err).
			WithHint("start any missing servers with `agentdrive up`, or discard unflushed writes with `agentdrive down --force`")
	}
	return nil
}

func (o *volumeOptions) runVolumeServe(ctx context.Context, a *App, in *Input) (err error) {
	const maxSocketPath = 107
	path, ok := strings.CutPrefix(o.nbd, "unix:")
	if !ok || path == "" {
		return usage("--nbd must name a Unix socket").WithHint("for example: --nbd unix:/run/disk.sock")
	}
	r := o.attachRequest(in)
	if r.Socket, err = filepath.Abs(path); err != nil {
		return err
	} else if len(r.Socket) > maxSocketPath {
		return usage("the socket path %s is longer than %d bytes", r.Socket, maxSocketPath).WithHint("choose a shorter path")
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	startup := time.AfterFunc(in.timeout, cancel)
	return a.serveVolume(ctx, in, r, nil, false, func(attach.Attachment) {
		startup.Stop()
		uri := "nbd+unix:///?socket=" + strings.NewReplacer("%2F", "/", "+", "%20").Replace(url.QueryEscape(r.Socket))
		if err := a.result(map[string]string{"uri": uri}, "%s", uri); err != nil {
			a.note("%v", err)
		}
	})
}

func (o *volumeOptions) runVolumeDaemon(ctx context.Context, a *App, in *Input) error {
	notify := background.NewNotifier(in.readyFD)
	var r attach.Request
	err := json.Unmarshal([]byte(in.Args[0]), &r)
	var held *keeper.Link
	if err == nil {
		held, err = a.attachKeeper(ctx)
	}
	if err == nil {
		defer held.Close()
		err = a.serveVolume(ctx, in, r, held, o.keyless, func(attach.Attachment) { notify.Ready() })
	}
	if err != nil {
		notify.Fail(err)
	}
	return err
}

func runVolumeShutDown(_ context.Context, _ *App, in *Input) error {
	return attach.ShutDown(in.Args[0], in.Args[1])
}

// volumeHeadroom is untouched memory that the garbage collector counts as live. A daemon has
// a small heap, and would otherwise collect after every few MiB that are written.
const volumeHeadroom = 32 << 20

func (a *App) serveVolume(ctx context.Context, in *Input, r attach.Request, held *keeper.Link, keyless bool,
	ready func(attach.Attachment)) error {
	log, err := obs.NewLogger(a.Stderr, a.logFormat(), in.logLevel)
	if err != nil {
		return err
	}
	procs.AddSpare()
	procs.PollLess()
	procs.PaceCollector()
	defer runtime.KeepAlive(make([]byte, volumeHeadroom))
	log = log.With("workspace", r.Workspace, "volume", r.Name)
	h, err := volumeHost(in, nil)
	if err != nil {
		return err
	}
	h.Holder = held
	cfg := volumes.Config{Network: rpc.TCP{}, Log: log}
	if cfg.Servers, err = servers(in); err != nil {
		return err
	}
	if keyless || held.Inherited() {
		if cfg.Token, err = h.HolderToken(r.Ref); err != nil {
			return err
		}
	}
	// A daemon that was started with the key does without it from its next takeover on.
	if !keyless && held.Inherited() {
		if keyless, err = canDelegate(ctx, cfg); err != nil {
			return err
		}
	}
	if !keyless {
		if cfg.Key, err = clusterKey(in); err != nil {
			return err
		}
	}
	if h.Catalog, err = volumes.NewCatalog(cfg); err != nil {
		return err
	}
	defer h.Catalog.Close()
	return h.Serve(ctx, r, log, ready)
}

func canDelegate(ctx context.Context, cfg volumes.Config) (bool, error) {
	c, err := volumes.NewCatalog(cfg)
	if err != nil {
		return false, err
	}
	defer c.Close()
	return c.CanDelegate(ctx)
}
