//go:build linux

// Package dockercmd has the command that runs the volume driver for Docker and Podman.
package dockercmd

import (
	"cmp"
	"context"
	"net"
	"os"
	"path/filepath"
	"strings"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/roles"
	"agentdrive/cmd/internal/session"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/errs"
	"agentdrive/internal/obs"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/metaclient"
	"agentdrive/volumes/docker"
)

type options struct{ socket string }

// Commands returns the commands of this group, with their flags bound to in.
func Commands(in *cli.Input) []*cli.Command {
	o := new(options)
	return []*cli.Command{{
		Name: "docker-driver", Run: o.run, Daemon: true, Summary: "run the volume driver for Docker and Podman",
		Help: `Runs as root until SIGTERM. Containers keep their volumes while it restarts.
The systemd unit agentdrive-docker.service runs it.

A volume needs the option drive=DRIVE or fork=DRIVE, where DRIVE can be DRIVE@SNAPSHOT. A fork is deleted with its
volume, unless keep=true. The other options are path, read-only, append-only, uid, gid, acl and noinotify.

With the cluster key, all volumes share the mount daemon of this host's sandboxes. With a login or a token, each has
a daemon of its own, and uid and gid are refused. A token allows only its own drive, and no forks.`,
		Flags: []cli.Flag{
			{
				Name: "socket", To: cli.StringVar(&o.socket), Value: "PATH", Default: "/run/docker/plugins/agentdrive.sock",
				Help: "socket to listen on; Docker names the driver after this file",
			},
			in.DataFlag(), in.ServersFlag(), in.KeyFlag(), in.TokenFileFlag(), in.LogLevelFlag(),
		},
		Examples: []cli.Example{
			{Line: "agentdrive docker-driver --data /var/lib/agentdrive/local", Does: "beside agentdrive.service"},
			{Line: "agentdrive docker-driver --servers ms1:7001,ms2:7001,ms3:7001 --key agentdrive.key", Does: "for a remote cluster"},
		},
	}}
}

func (o *options) run(ctx context.Context, a *cli.App, in *cli.Input) (err error) {
	if os.Geteuid() != 0 {
		return errs.E("", errs.Permission, "the volume driver needs root", nil).WithHint("run it with sudo, or start agentdrive-docker.service")
	}
	d, err := cli.MountsDir(in)
	if err != nil {
		return err
	}
	c := docker.Config{Explain: func(err error) string { return oneLine(a.Explain(in, err)) }}
	if c.Log, err = obs.NewLogger(a.Stderr, a.LogFormat(), in.LogLevel); err != nil {
		return err
	}
	cli.AwaitSuccessors(ctx, in)
	if c.Meta, c.Mounter, err = connect(in, d); err != nil {
		return err
	} else if c.Meta != nil {
		defer c.Meta.Close()
	}
	if err := d.Make(); err != nil {
		return err
	}
	if c.Dir, err = mountd.Canonical(filepath.Join(string(d), "docker")); err != nil {
		return err
	}
	lock, err := lockfile.Try(filepath.Join(d.Run(), "docker-driver.lock"))
	if err != nil {
		return errs.E("", errs.Other, "cannot lock the volumes in "+c.Dir, err).WithHint("stop the other driver, or choose another --data")
	}
	defer lock.Close()
	l, err := listen(o.socket)
	if err != nil {
		return err
	}
	defer os.Remove(o.socket) // Docker would wait for a driver whose socket it finds
	c.Log.Info("volume driver started", "socket", o.socket, "dir", c.Dir)
	return docker.Serve(ctx, l, c)
}

// connect waits for no server, so that the driver starts and lists its volumes while the cluster is down.
func connect(in *cli.Input, d cluster.Dir) (*metaclient.Client, docker.Mounter, error) {
	var t session.Target
	if err := cli.Route(in, &t); err != nil {
		return nil, nil, err
	}
	separate := separateDaemons{in, mountd.Registry(d.Mounts())}
	if t.Account != nil {
		return t.Account.Metadata(), separate, nil
	}
	if token, err := cli.ReadToken(in); err != nil || token != "" {
		return nil, separate, err
	}
	key, err := cli.ClusterKey(in)
	if err != nil {
		return nil, nil, err
	} else if key == nil {
		return nil, nil, cli.Usage("--servers needs --key or --token-file")
	}
	keyFile, err := filepath.Abs(cmp.Or(in.Key, d.KeyFile()))
	if err != nil {
		return nil, nil, err
	}
	mc, err := metaclient.New(metaclient.Config{Servers: t.Servers, Network: rpc.TCP{}, Key: key})
	if err != nil {
		return nil, nil, err
	}
	mc.WatchMap(nil)
	return mc, docker.SharedDaemon{Client: roles.MounterWithKey(d, t.Servers, keyFile), Key: key}, nil
}

// listen replaces the socket of a driver that was killed.
func listen(socket string) (net.Listener, error) {
	if conn, err := net.Dial("unix", socket); err == nil {
		conn.Close()
		return nil, errs.E("", errs.Busy, "another program listens on "+socket, nil).WithHint("stop it, or choose another --socket")
	}
	if file, err := os.Lstat(socket); err == nil && file.Mode().Type() != os.ModeSocket {
		return nil, cli.Usage("%s is not a socket", socket).WithHint("choose another --socket")
	}
	if err := os.MkdirAll(filepath.Dir(socket), 0o700); err != nil {
		return nil, err
	}
	return ctl.Socket(socket, 0o600)
}

// oneLine returns an error with its hint, as other commands print it.
func oneLine(err error) string {
	var text strings.Builder
	cli.PrintError(&text, err, false)
	return joinLines(text.String())
}

func joinLines(printed string) string {
	return strings.NewReplacer("agentdrive: ", "", "\n  hint: ", "; ", "\n", "; ").Replace(strings.TrimSpace(printed))
}
