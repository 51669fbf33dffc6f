//go:build linux

package cli

import (
	"context"
	"fmt"
	"math"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"agentdrive/cmd/internal/admin"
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
	acl, inotify, foreground                 bool
}

// mountConfig reads the mount's description from the command line.
func (o *mountOptions) mountConfig(ctx context.Context, in *Input, a *App) (cluster.Dir, session.Target, error) {
	c := session.Target{Config: mountd.Config{
		Drive: in.Args[0], Path: o.path, Mode: modeOf(o.readOnly, o.appendOnly), AllowOther: o.allowOther, Strict: o.strict,
		ACL: o.acl, Inotify: o.inotify, Actor: o.actor, MaxFiles: o.cachedFiles,
		Log: a.Stderr, LogLevel: in.logLevel, LogFormat: a.logFormat(), Metrics: o.metrics,
	}}
	var err error
	if c.Path, err = cleanSubtree(c.Path); err != nil {
		return "", c, err
	}
	d, err := mountsDir(in)
	if err != nil {
		return d, c, err
	}
	c.CacheFile, c.CacheSize, c.SessionDir = d.BlockCache(), cacheBytes(o.cacheSize), sessionDir(d.Mounts())
	if c.Dir, err = mountd.Canonical(in.Args[1]); err != nil {
		return d, c, err
	}
	if rel, err := filepath.Rel(c.Dir, string(d)); err == nil && filepath.IsLocal(rel) {
		return d, c, errs.E("mount", errs.Refused, "a mount on "+c.Dir+" would hide the data directory "+string(d), nil).
			WithHint("choose a different mount point")
	}
	if err := route(in, &c); err != nil {
		return d, c, err
	}
	if err := mayMount(ctx, in, &c); err != nil && !keeper.Inherited() { // the keeper has the token
		return d, c, err
	}
	if c.Owner = in.daemonAccount; c.Account != nil && c.Owner == "" {
		account, err := describeAccount(ctx, in, c.Account)
		if err != nil {
			return d, c, err
		}
		c.Owner = fmt.Sprintf("%s in workspace %s of %s", quotePath(account.Name), account.Workspace, c.Account.API)
	}
	return d, c, d.Make()
}

// cleanSubtree reads the value of --path.
func cleanSubtree(name string) (string, error) {
	if !strings.HasPrefix(name, "/") || slices.Contains(strings.Split(name, "/"), "..") {
		return "", usage("--path is %q, but must begin with / and must not contain ..", name)
	}
	return path.Clean(name), nil
}

func cacheSizeFlag(p **uint64) Flag {
	return Flag{
		Name: "cache-size", To: sizeVar(p), Value: "SIZE",
		Help: "size of the block cache on disk, shared by all mounts with the same data directory; 0 disables it " +
			"(default: as it is, or else up to 10GiB; none if all servers are on this host)",
	}
}

func cacheBytes(size *uint64) int64 {
	if size == nil {
		return fuseclient.AutomaticCacheSize
	}
	return int64(min(*size, math.MaxInt64))
}

func (a *App) logFormat() string {
	if a.json {
		return "json"
	}
	return "text"
}

// mounted is the answer of `mount`.
type mounted struct {
	admin.Mount
	Already bool `json:"already"`
}

func (o *mountOptions) runMount(ctx context.Context, a *App, in *Input) error {
	notify := background.NewNotifier(in.readyFD)
	d, c, err := o.mountConfig(ctx, in, a)
	if err == nil && in.readyFD != 0 {
		c.Keeper, err = a.attachKeeper(ctx)
	}
	if err == nil {
		defer c.Keeper.Close()
		r := mountd.Registry(d.Mounts())
		switch {
		case in.readyFD != 0: // the starter has prepared the directory
			err = mountd.Serve(ctx, r, c.Config, a.serveAs(c), notify.Ready)
		case o.foreground:
			err = a.mountHere(ctx, r, c)
		default:
			return a.mountBehind(ctx, in, d, c)
		}
	}
	if err != nil {
		notify.Fail(err)
	}
	return err
}

// serveAs mounts with the credentials of a target.
func (a *App) serveAs(t session.Target) mountd.ServeFunc {
	return func(ctx context.Context, c mountd.Config) (mountd.Filesystem, error) {
		t.Config = c
		return a.Serve(ctx, t)
	}
}

// mountHere serves the mount in this process.
func (a *App) mountHere(ctx context.Context, r mountd.Registry, c session.Target) error {
	already, err := r.Prepare(ctx, c.Config)
	if err != nil {
		return err
	}
	if already {
		return a.result(map[string]any{"already": true, "dir": c.Dir}, "drive %[2]s is already mounted on %[1]s", c.Dir, c.Drive)
	}
	return mountd.Serve(ctx, r, c.Config, a.serveAs(c), func() {
		a.note("drive %s is mounted on %s%s", c.Drive, c.Dir, readOnlyNote(c.Drive, false))
		a.warnIfFork(ctx, c)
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
func (a *App) mountBehind(ctx context.Context, in *Input, d cluster.Dir, c session.Target) error {
	ctx, cancel := context.WithTimeout(ctx, in.timeout)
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
	} else if in.servers != nil {
		args = append(args, "--proxy=", "--servers", strings.Join(c.Servers, ","))
	}
	for _, flag := range [][2]string{{"key", in.key}, {"token-file", in.tokenFile}} {
		if name, file := flag[0], flag[1]; file != "" {
			abs, err := filepath.Abs(file) // the daemon works elsewhere
			if err != nil {
				return usage("--%s: %v", name, err)
			}
			args = append(args, "--"+name, abs)
		}
	}
	args = append(args, "--", c.Drive, c.Dir)
	log := d.LogOf("mount-" + mountd.Key(c.Dir))
	progress := a.progress(d, "mounting")
	st, err := mountd.Registry(d.Mounts()).Start(ctx, c.Config, background.Spec{Args: args, Log: log, Env: env})
	progress()
	if err != nil {
		return a.explain(in, err)
	}
	if st.Buried {
		a.note("removed a stale mount on %s whose daemon had died", c.Dir)
	}
	if _, _, snapshot := meta.SplitSnapshot(c.Drive); c.Inotify && c.Mode == meta.ReadOnly && !snapshot && os.Geteuid() != 0 {
		a.note("other mounts' changes raise no inotify events on a read-only mount without root; let programs poll, or mount read-write")
	}
	out := mounted{Already: st.Already, Mount: admin.Mount{
		Drive: st.Drive, Path: st.Path, Dir: st.Dir, Pid: st.Pid, Session: st.Session, Mode: st.ActualMode().String(), State: st.State, Why: st.Why,
	}}
	if st.Already && st.Lost != "" {
		return a.result(out, "drive %s is already mounted on %s, but data was lost: %s", c.Drive, c.Dir, st.Lost)
	}
	if st.Already {
		return a.result(out, "drive %s is already mounted on %s", c.Drive, c.Dir)
	}
	a.warnIfFork(ctx, c)
	return a.result(out, "drive %s is mounted on %s%s", c.Drive, c.Dir, readOnlyNote(c.Drive, st.ActualMode() != c.Mode))
}

func (o *umountOptions) runUmount(ctx context.Context, a *App, in *Input) error {
	if o.lazy && o.force {
		return usage("--lazy and --force are mutually exclusive")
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
	ctx, cancel := context.WithTimeout(ctx, in.timeout)
	defer cancel()
	out, err := r.Umount(ctx, dir, mode)
	if err != nil {
		return err
	}
	if (out.Dead || mode == mountd.Force) && a.EndAbandoned != nil {
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second) // the servers may be down
		defer cancel()
		a.EndAbandoned(ctx, sessionDir(string(r)))
	}
	a.tellOutcome(dir, out)
	return a.result(struct {
		Dir string `json:"dir"`
		mountd.Outcome
	}{dir, out}, "")
}

// tellOutcome says what happened to a mount, beyond the expected.
func (a *App) tellOutcome(dir string, out mountd.Outcome) {
	if out.Lost != "" {
		a.note("%s: data was lost while it was mounted: %s", dir, out.Lost)
	}
	switch {
	case out.Dead:
		a.note("%s: unmounted; its daemon had died, so any unflushed writes are lost", dir)
	case out.DiscardedBytes > 0:
		a.note("%s: discarded %d bytes of %d files that had not reached the servers", dir, out.DiscardedBytes, out.DiscardedFiles)
	}
	switch {
	case out.Detached:
		a.note("%s: detached; still served for %s", dir, strings.Join(out.Users, ", "))
	case len(out.Users) > 0:
		a.note("%s: disconnected %s", dir, strings.Join(out.Users, ", "))
	}
}

func runSync(ctx context.Context, a *App, in *Input) error {
	r, dir, err := mountPoint(in)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, in.timeout)
	defer cancel()
	if err := r.Sync(ctx, dir); err != nil {
		return err
	}
	return a.result(map[string]string{"synced": dir}, "")
}

func mountPoint(in *Input) (mountd.Registry, string, error) {
	d, err := mountsDir(in)
	if err != nil {
		return "", "", err
	}
	dir, err := mountd.Canonical(in.Args[0])
	if err != nil {
		return "", "", err
	}
	return mountd.Registry(d.Mounts()).Locate(dir), dir, nil
}
