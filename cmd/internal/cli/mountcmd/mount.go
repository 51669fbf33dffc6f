//go:build linux

package mountcmd

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/forkwarn"
	"agentdrive/cmd/internal/cli/internal/meter"
	"agentdrive/cmd/internal/cli/internal/mountflags"
	"agentdrive/cmd/internal/cli/internal/teardown"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/session"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/daemon/background"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

type umountOptions struct {
	lazy, force bool
}

type mountOptions struct {
	cacheSize                                *uint64
	cachedFiles                              int
	path, metrics, actor                     string
	readOnly, appendOnly, strict, allowOther bool
	acl, inotify, foreground, checkPaths     bool
}

// mountConfig reads the mount's description from the command line.
func (o *mountOptions) mountConfig(ctx context.Context, in *cli.Input, a *cli.App) (cluster.Dir, session.Target, error) {
	c := session.Target{Config: mountd.Config{
		Drive: in.Args[0], Path: o.path, Mode: cli.ModeOf(o.readOnly, o.appendOnly), AllowOther: o.allowOther, Strict: o.strict,
		ACL: o.acl, Inotify: o.inotify, Actor: o.actor, MaxFiles: o.cachedFiles,
		Log: a.Stderr, LogLevel: in.LogLevel, LogFormat: a.LogFormat(), Metrics: o.metrics,
	}}
	var err error
	if c.Path, err = cli.CleanSubtree(c.Path); err != nil {
		return "", c, err
	}
	d, err := cli.MountsDir(in)
	if err != nil {
		return d, c, err
	}
	c.CacheFile, c.CacheSize, c.SessionDir = d.BlockCache(), mountflags.CacheBytes(o.cacheSize), cli.SessionDir(d.Mounts())
	if c.Dir, err = mountd.Canonical(in.Args[1]); err != nil {
		return d, c, err
	}
	if rel, err := filepath.Rel(c.Dir, string(d)); err == nil && filepath.IsLocal(rel) {
		return d, c, errs.E("mount", errs.Refused, "a mount on "+c.Dir+" would hide the data directory "+string(d), nil).
			WithHint("choose a different mount point")
	}
	if err := cli.Route(in, &c); err != nil {
		return d, c, err
	}
	if c.Servers != nil && in.Servers != nil {
		c.Servers = in.Servers // they identify the mount; serveAs finds the current ones
	}
	if err := cli.MayMount(ctx, in, &c); err != nil && !keeper.Inherited() { // the keeper has the token
		return d, c, err
	}
	if c.Owner = in.DaemonAccount; c.Account != nil && c.Owner == "" {
		account, err := cli.DescribeAccount(ctx, in, c.Account)
		if err != nil {
			return d, c, err
		}
		c.Owner = fmt.Sprintf("%s in workspace %s of %s", display.QuotePath(account.Name), account.Workspace, c.Account.API)
	}
	return d, c, d.Make()
}

// mounted is the answer of `mount`.
type mounted struct {
	admin.Mount
	Already bool `json:"already"`
}

func mountCommand(in *cli.Input) *cli.Command {
	o := new(mountOptions)
	return &cli.Command{
		Name: "mount", Run: o.runMount, Daemon: true, Summary: "mount a drive, or a subtree of it",
		Help: `Starts a background daemon and returns once the drive is mounted. DIR must be empty and is
created if missing. Repeating an identical mount succeeds and changes nothing.

With --path, only that subtree is accessible. It is created if missing, unless the mount is read-only.

The mount must reach the metadata servers and the chunk servers, directly or through --proxy. It fails if no
chunk server answers within 10 s.`,
		Args: []cli.Arg{{Name: "DRIVE", Help: "name of the drive, or DRIVE@SNAPSHOT, which is read-only"}, {Name: "DIR", Help: "empty or new directory"}},
		Flags: []cli.Flag{
			in.DataFlag(), in.ServersFlag(), in.KeyFlag(),
			{Name: "path", To: cli.StringVar(&o.path), Value: "/SUB", Default: "/", NoEnv: true, Help: "subtree to mount"},
			in.TokenFileFlag(), in.ProxyFlag(),
			{Name: "read-only", To: cli.BoolVar(&o.readOnly), Help: "allow reading only"},
			{Name: "append-only", To: cli.BoolVar(&o.appendOnly), Help: cli.AppendOnlyHelp},
			{
				Name: "strict", To: cli.BoolVar(&o.strict),
				Help: "make every change durable before acknowledging it; " +
					"otherwise a crash of this host can lose recent writes that were not fsynced",
			},
			{
				Name: "cached-files", To: cli.IntVar(&o.cachedFiles), Value: "N",
				Help: "keep the metadata of this many files and directories in memory, at about 800 bytes each; " +
					"the content of small files may take another 512 bytes for each, or 32 MiB if that is more (default: 262144)",
			},
			cli.ActorFlag(&o.actor),
			{Name: "allow-other", To: cli.BoolVar(&o.allowOther), Help: "allow access by other users, subject to file permissions"},
			{Name: "acl", To: cli.BoolVar(&o.acl), Help: "store and enforce POSIX ACLs; access by users other than a file's owner becomes slower"},
			{Name: "inotify", To: cli.BoolVar(&o.inotify), Default: "true", Help: "raise inotify events for changes by other mounts; --inotify=false turns them off"},
			{Name: "foreground", To: cli.BoolVar(&o.foreground), NoEnv: true, Help: "serve in this process until unmounted or SIGTERM"},
			{Name: "metrics", To: cli.AddressVar(&o.metrics), Value: "HOST:PORT", NoEnv: true, Help: "serve Prometheus metrics at this address"},
			mountflags.CacheSizeFlag(&o.cacheSize), in.TimeoutFlag("the mount"), in.LogLevelFlag(), in.ReadyFlag(),
			{Name: "check-paths", To: cli.BoolVar(&o.checkPaths), Default: "true", Hidden: true},
			{Name: "account", To: cli.StringVar(&in.DaemonAccount), Value: "OWNER", Hidden: true},
		},
		Examples: []cli.Example{
			{Line: "agentdrive mount demo /mnt/demo", Does: "the whole drive"},
			{Line: "agentdrive mount demo /mnt/alpha --path /projects/alpha --read-only", Does: "one subtree, read-only"},
			{Line: "agentdrive mount demo /mnt/demo --servers ms1:7001,ms2:7001,ms3:7001 --key agentdrive.key", Does: "from a remote cluster"},
		},
	}
}

func (o *mountOptions) runMount(ctx context.Context, a *cli.App, in *cli.Input) error {
	notify := background.NewNotifier(in.ReadyFD)
	d, c, err := o.mountConfig(ctx, in, a)
	if err == nil && in.ReadyFD != 0 {
		c.Keeper, err = a.AttachKeeper(ctx)
	}
	if err == nil {
		defer c.Keeper.Close()
		r := mountd.Registry(d.Mounts())
		switch {
		case in.ReadyFD != 0: // the starter has prepared the directory
			err = mountd.Serve(ctx, r, c.Config, serveAs(a, in, c), notify.Ready)
		case o.foreground:
			err = mountHere(ctx, a, in, r, c)
		default:
			return o.mountBehind(ctx, a, in, d, c)
		}
	}
	if err != nil {
		notify.Fail(err)
	}
	return err
}

// serveAs mounts with the credentials of a target.
func serveAs(a *cli.App, in *cli.Input, t session.Target) mountd.ServeFunc {
	return func(ctx context.Context, c mountd.Config) (_ mountd.Filesystem, err error) {
		t.Config = c
		if t.Servers != nil && in.Servers != nil {
			if t.Servers, err = cli.AwaitServers(ctx, in); err != nil {
				return nil, err
			}
		}
		return a.Serve(ctx, t)
	}
}

// mountHere serves the mount in this process.
func mountHere(ctx context.Context, a *cli.App, in *cli.Input, r mountd.Registry, c session.Target) error {
	already, err := r.Prepare(ctx, c.Config)
	if err != nil {
		return err
	}
	if already {
		return a.Result(map[string]any{"already": true, "dir": c.Dir}, "drive %[2]s is already mounted on %[1]s", c.Dir, c.Drive)
	}
	return mountd.Serve(ctx, r, c.Config, serveAs(a, in, c), func() {
		a.Note("drive %s is mounted on %s%s", c.Drive, c.Dir, readOnlyNote(c.Drive, false))
		a.WarnOfOtherDrive(ctx, c)
		forkwarn.CheckMount(ctx, a, c)
	})
}

// readOnlyNote tells of a mode that the user has not asked for: that of a snapshot, or one that the servers have imposed.
func readOnlyNote(drive string, imposed bool) string {
	if _, _, ok := meta.SplitSnapshot(drive); ok || imposed {
		return " (read-only)"
	}
	return ""
}

// mountBehind starts a daemon that serves the mount.
func (o *mountOptions) mountBehind(ctx context.Context, a *cli.App, in *cli.Input, d cluster.Dir, c session.Target) error {
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	args := []string{
		"mount", "--foreground", "--ready-fd", strconv.Itoa(background.ReadyFD), "--json=false",
		"--data", string(d), "--path", c.Path, "--log-level", c.LogLevel,
		"--read-only=" + strconv.FormatBool(c.Mode == meta.ReadOnly), "--append-only=" + strconv.FormatBool(c.Mode == meta.AppendOnly),
		"--allow-other=" + strconv.FormatBool(c.AllowOther), "--strict=" + strconv.FormatBool(c.Strict),
		"--acl=" + strconv.FormatBool(c.ACL), "--inotify=" + strconv.FormatBool(c.Inotify),
	}
	if c.CacheSize != fuseclient.AutomaticCacheSize {
		args = append(args, "--cache-size", strconv.FormatInt(c.CacheSize, 10))
	}
	if c.MaxFiles != 0 {
		args = append(args, "--cached-files", strconv.Itoa(c.MaxFiles))
	}
	if c.Actor != "" {
		args = append(args, "--as", c.Actor)
	}
	if c.Metrics != "" {
		args = append(args, "--metrics", c.Metrics)
	}
	var env []string
	if c.Account != nil { // the daemon keeps this account after another login; arguments would show the key to all users
		args = append(args, "--account="+c.Owner)
		env = append(slices.Clone(a.Env), "BL_API_URL="+c.Account.API, "BL_API_KEY="+c.Account.Key, "BL_WORKSPACE="+c.Account.Workspace)
	} else if c.Proxy != "" {
		args = append(args, "--proxy", c.Proxy)
	} else if in.Servers != nil {
		args = append(args, "--proxy=", "--servers", strings.Join(c.Servers, ","))
	}
	for _, flag := range [][2]string{{"key", in.Key}, {"token-file", in.TokenFile}} {
		if name, file := flag[0], flag[1]; file != "" {
			abs, err := filepath.Abs(file) // the daemon works elsewhere
			if err != nil {
				return cli.Usage("--%s: %v", name, err)
			}
			args = append(args, "--"+name, abs)
		}
	}
	args = append(args, "--", c.Drive, c.Dir)
	log := d.LogOf("mount-" + mountd.Key(c.Dir))
	progress := meter.Wait(a, d, "mounting")
	st, err := mountd.Registry(d.Mounts()).Start(ctx, c.Config, background.Spec{Args: args, Log: log, Env: env})
	progress()
	if err != nil {
		return a.Explain(in, err)
	}
	if st.Buried {
		a.Note("removed a stale mount on %s whose daemon had died", c.Dir)
	}
	if _, _, snapshot := meta.SplitSnapshot(c.Drive); c.Inotify && c.Mode == meta.ReadOnly && !snapshot && os.Geteuid() != 0 {
		a.Note("other mounts' changes raise no inotify events on a read-only mount without root; let programs poll, or mount read-write")
	}
	out := mounted{Already: st.Already, Mount: admin.Mount{
		Drive: st.Drive, Path: st.Path, Dir: st.Dir, Pid: st.Pid, Session: st.Session, Mode: st.ActualMode().String(), State: st.State, Why: st.Why,
	}}
	if st.Already && st.Lost != "" {
		return a.Result(out, "drive %s is already mounted on %s, but data was lost: %s", c.Drive, c.Dir, st.Lost)
	}
	if st.Already {
		return a.Result(out, "drive %s is already mounted on %s", c.Drive, c.Dir)
	}
	a.WarnOfOtherDrive(ctx, c)
	if o.checkPaths {
		forkwarn.CheckMount(ctx, a, c)
	}
	return a.Result(out, "drive %s is mounted on %s%s", c.Drive, c.Dir, readOnlyNote(c.Drive, st.ActualMode() != c.Mode))
}

func umountCommand(in *cli.Input) *cli.Command {
	o := new(umountOptions)
	return &cli.Command{
		Name: "umount", Run: o.runUmount, Summary: "flush and unmount",
		Help: `Flushes buffered writes to the servers, then unmounts. If files are open, it fails and lists the
processes that use them. --lazy detaches the mount now and keeps serving open files until they are closed.
--force disconnects them without flushing and reports how much was discarded.

Also cleans up a mount whose daemon has died.`,
		Args: []cli.Arg{{Name: "DIR", Help: "the mount point"}},
		Flags: []cli.Flag{
			in.DataFlag(),
			{Name: "lazy", To: cli.BoolVar(&o.lazy), NoEnv: true, Help: "detach a busy mount"},
			{Name: "force", To: cli.BoolVar(&o.force), NoEnv: true, Help: "discard buffered writes and disconnect open files"},
			in.TimeoutFlag("the flush"),
		},
		Examples: []cli.Example{{Line: "agentdrive umount /mnt/demo"}},
	}
}

func (o *umountOptions) runUmount(ctx context.Context, a *cli.App, in *cli.Input) error {
	if o.lazy && o.force {
		return cli.Usage("--lazy and --force are mutually exclusive")
	}
	mode := mountd.Plain
	switch {
	case o.lazy:
		mode = mountd.Lazy
	case o.force:
		mode = mountd.Force
	}
	r, dir, err := mountPoint(in)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	out, err := r.Umount(ctx, dir, mode)
	if err != nil {
		return err
	}
	if (out.Dead || mode == mountd.Force) && a.EndAbandoned != nil {
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second) // the servers may be down
		defer cancel()
		a.EndAbandoned(ctx, cli.SessionDir(string(r)))
	}
	teardown.TellOutcome(a, dir, out)
	return a.Result(struct {
		Dir string `json:"dir"`
		mountd.Outcome
	}{dir, out}, "")
}

func syncCommand(in *cli.Input) *cli.Command {
	return &cli.Command{
		Name: "sync", Run: runSync, Summary: "make everything written on a mount durable",
		Help: "The kernel does not forward sync(2) or syncfs(2) to this filesystem, so use this command instead. " +
			"When it returns, all earlier writes on the mount are on stable storage on a majority of servers.",
		Args:     []cli.Arg{{Name: "DIR", Help: "a mount point, or a directory in it"}},
		Flags:    []cli.Flag{in.DataFlag(), in.TimeoutFlag("the flush")},
		Examples: []cli.Example{{Line: "agentdrive sync /mnt/demo"}},
	}
}

func runSync(ctx context.Context, a *cli.App, in *cli.Input) error {
	r, dir, err := mountPoint(in)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	if err := r.Sync(ctx, dir); err != nil {
		return err
	}
	return a.Result(map[string]string{"synced": dir}, "")
}

func mountPoint(in *cli.Input) (mountd.Registry, string, error) {
	d, err := cli.MountsDir(in)
	if err != nil {
		return "", "", err
	}
	dir, err := mountd.Canonical(in.Args[0])
	if err != nil {
		return "", "", err
	}
	return mountd.Registry(d.Mounts()).Locate(dir), dir, nil
}
