//go:build linux

package volumecmd

import (
	"cmp"
	"context"
	"encoding/json"
	"net/url"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/catalog"
	"agentdrive/cmd/internal/cli/internal/teardown"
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

func (o *volumeOptions) attachRequest(in *cli.Input) attach.Request {
	return attach.Request{Ref: volumeRef(in), ReadOnly: o.readOnly, Steal: o.steal}
}

func (o *volumeOptions) runVolumeAttach(ctx context.Context, a *cli.App, in *cli.Input) (err error) {
	if o.raw == (len(in.Args) == 2) {
		return cli.Usage("give either a directory or --raw").WithHint(cli.SeeHelp("volume attach"))
	}
	r := o.attachRequest(in)
	if !o.raw {
		if r.Dir, err = mountd.Canonical(in.Args[1]); err != nil {
			return err
		}
	}
	return catalog.With(ctx, a, in, func(ctx context.Context, c *volumes.Catalog) error {
		v, err := c.Get(ctx, r.Ref)
		if err != nil {
			return err
		}
		h, err := catalog.Host(in, c)
		if err != nil {
			return err
		}
		attached, err := h.Attach(ctx, r)
		if err != nil {
			return cmp.Or(writeLogFailure(ctx, c, v), err)
		}
		if r.Dir == "" {
			return a.Result(attached, "%s", attached.Device)
		}
		noteResizeError(ctx, a, c, r.Ref)
		return a.Result(attached, "volume %s is mounted on %s", r.Name, r.Dir)
	})
}

// noteResizeError says why a mounted filesystem has not grown.
func noteResizeError(ctx context.Context, a *cli.App, c *volumes.Catalog, ref volumes.Ref) {
	v, err := c.Get(ctx, ref)
	if err == nil && v.Status.Holder != nil && v.Status.Holder.ResizeError != "" {
		a.Note("the filesystem of %s is smaller than the volume: %s", ref.Name, v.Status.Holder.ResizeError)
	}
}

func (o *volumeOptions) runVolumeDetach(ctx context.Context, a *cli.App, in *cli.Input) error {
	return catalog.With(ctx, a, in, func(ctx context.Context, c *volumes.Catalog) error {
		h, err := catalog.Host(in, c)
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
			return errs.E("", errs.IO, teardown.UncleanDetach(ref, unclean), nil).
				WithHint("ext4 recovers its flushed data at the next attach, unless `agentdrive volume list` shows a failure")
		case unclean != "":
			a.Note("%s", teardown.UncleanDetach(ref, unclean))
		}
		return a.Result(map[string]string{"detached": ref.Name, "unclean": unclean}, "volume %s detached", ref.Name)
	})
}

func (o *volumeOptions) runVolumeServe(ctx context.Context, a *cli.App, in *cli.Input) (err error) {
	const maxSocketPath = 107
	path, ok := strings.CutPrefix(o.nbd, "unix:")
	if !ok || path == "" {
		return cli.Usage("--nbd must name a Unix socket").WithHint("for example: --nbd unix:/run/disk.sock")
	}
	r := o.attachRequest(in)
	if r.Socket, err = filepath.Abs(path); err != nil {
		return err
	} else if len(r.Socket) > maxSocketPath {
		return cli.Usage("the socket path %s is longer than %d bytes", r.Socket, maxSocketPath).WithHint("choose a shorter path")
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	startup := time.AfterFunc(in.Timeout, cancel)
	return o.serveVolume(ctx, a, in, r, nil, func(attach.Attachment) {
		startup.Stop()
		uri := "nbd+unix:///?socket=" + strings.NewReplacer("%2F", "/", "+", "%20").Replace(url.QueryEscape(r.Socket))
		if err := a.Result(map[string]string{"uri": uri}, "%s", uri); err != nil {
			a.Note("%v", err)
		}
	})
}

func (o *volumeOptions) runVolumeDaemon(ctx context.Context, a *cli.App, in *cli.Input) error {
	notify := background.NewNotifier(in.ReadyFD)
	var r attach.Request
	err := json.Unmarshal([]byte(in.Args[0]), &r)
	var held *keeper.Link
	if err == nil {
		held, err = a.AttachKeeper(ctx)
	}
	if err == nil {
		defer held.Close()
		err = o.serveVolume(ctx, a, in, r, held, func(attach.Attachment) { notify.Ready() })
	}
	if err != nil {
		notify.Fail(err)
	}
	return err
}

func runVolumeShutDown(_ context.Context, _ *cli.App, in *cli.Input) error {
	return attach.ShutDown(in.Args[0], in.Args[1])
}

// volumeHeadroom is untouched memory that the garbage collector counts as live. A daemon has
// a small heap, and would otherwise collect after every few MiB that are written.
const volumeHeadroom = 32 << 20

func (o *volumeOptions) serveVolume(ctx context.Context, a *cli.App, in *cli.Input, r attach.Request, held *keeper.Link, ready func(attach.Attachment)) error {
	log, err := obs.NewLogger(a.Stderr, a.LogFormat(), in.LogLevel)
	if err != nil {
		return err
	}
	procs.AddSpare()
	procs.PollLess()
	procs.PaceCollector()
	defer runtime.KeepAlive(make([]byte, volumeHeadroom))
	log = log.With("workspace", r.Workspace, "volume", r.Name)
	h, err := catalog.Host(in, nil)
	if err != nil {
		return err
	}
	h.Holder = held
	cfg := volumes.Config{Network: rpc.TCP{}, Log: log}
	if cfg.Servers, err = cli.Servers(in); err != nil {
		return err
	}
	keyless := o.keyless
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
		if cfg.Key, err = cli.ClusterKey(in); err != nil {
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
