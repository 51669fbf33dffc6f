// Package drivepath turns arguments of the form DRIVE:/PATH into sessions and paths in them.
package drivepath

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/session"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/mountd"
	"agentdrive/fuseclient/transfer"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Is reports whether an argument is DRIVE:/PATH. As for scp, a colon after a slash does not count.
func Is(arg string) bool {
	drive, _, found := strings.Cut(arg, ":")
	return found && drive != "" && !strings.Contains(drive, "/")
}

// Flags returns the flags of a command that takes paths in drives.
func Flags(in *cli.Input) []cli.Flag {
	return []cli.Flag{in.DataFlag(), in.ServersFlag(), in.KeyFlag(), in.TokenFileFlag(), in.ProxyFlag(), in.TimeoutFlag("the servers at the start")}
}

// Resolve returns the session for DRIVE:/PATH, and the clean path.
func Resolve(ctx context.Context, a *cli.App, in *cli.Input, arg string, mode meta.MountMode) (c session.Config, name string, err error) {
	drive, _, _ := strings.Cut(arg, ":")
	if err := checkNoParent(arg); err != nil {
		return c, "", err
	}
	if _, _, snapshot := meta.SplitSnapshot(drive); snapshot && mode != meta.ReadOnly {
		return c, "", errs.E("", errs.ReadOnly, "a snapshot is read-only", nil).WithHint("make a writable copy with `agentdrive drive fork`")
	}
	c.Config, c.Timeout = mountd.Config{Drive: drive, Path: "/", Mode: mode, Log: a.Stderr}, in.Timeout
	if a.JSON {
		c.Log = io.Discard
	}
	if d, err := cli.DataDir(in); err == nil && unix.Access(d.Mounts(), unix.W_OK) == nil {
		c.SessionDir = cli.SessionDir(d.Mounts())
	}
	switch err := cli.Reach(ctx, in, &c.Target); {
	case err != nil:
		return c, "", err
	case c.Mode != mode && c.Account != nil:
		return c, "", errs.E("", errs.Refused, fmt.Sprintf("the permissions of drive %s do not let your account change it", drive), nil).
			WithHint("ask an administrator of the workspace for write access")
	case c.Mode != mode:
		return c, "", errs.E("", errs.Refused, fmt.Sprintf("the token has the mode %s, but changing a drive needs rw", c.Mode), nil).
			WithHint("create one with `agentdrive token create`, without --read-only or --append-only")
	}
	name, err = pathInSession(c, arg)
	return c, name, err
}

// pathInSession returns the clean path of DRIVE:/PATH. For a token, DRIVE:/ stands for its subtree. For an account
// it does not, because an administrator can narrow the account's permission at any time. With a permission for
// /src, `cp -r --delete . app:/` would then replace the contents of /src with the whole project.
func pathInSession(c session.Config, arg string) (string, error) {
	_, given, hasPath := strings.Cut(arg, ":")
	name, err := WithinSubtree(c.Path, given)
	clean := path.Join("/", given)
	if namesRoot := hasPath && clean == "/"; c.Account != nil && (err != nil || namesRoot && c.Path != "/") {
		return "", errs.E("", errs.Refused, fmt.Sprintf("the permissions of drive %s let your account use only %q, not %q", c.Drive, c.Path, clean), nil).
			WithHint("paths start at the drive's root, as in " + display.QuotePath(c.Drive+":"+path.Join(c.Path, clean)))
	}
	return name, err
}

func checkNoParent(arg string) error {
	if _, name, _ := strings.Cut(arg, ":"); slices.Contains(strings.Split(name, "/"), "..") {
		return cli.Usage("%q must not contain ..", arg)
	}
	return nil
}

// ResolveAll is Resolve for several paths of one drive. The root gets a final slash.
func ResolveAll(ctx context.Context, a *cli.App, in *cli.Input, args []string, mode meta.MountMode) (c session.Config, names []string, err error) {
	first, _, _ := strings.Cut(args[0], ":")
	for _, arg := range args {
		if !Is(arg) {
			return c, nil, cli.Usage("%q is not of the form DRIVE:/PATH", arg)
		} else if !strings.HasPrefix(arg, first+":") {
			return c, nil, cli.Usage("%q and %q are on different drives", args[0], arg).WithHint("only `agentdrive cp` works between drives, from one drive to one other")
		} else if err := checkNoParent(arg); err != nil {
			return c, nil, err
		}
	}
	if c, _, err = Resolve(ctx, a, in, args[0], mode); err != nil {
		return c, nil, err
	}
	for _, arg := range args {
		name, err := pathInSession(c, arg)
		if err != nil {
			return c, nil, err
		}
		if path.Join("/", strings.TrimPrefix(arg, first+":")) == "/" {
			name = strings.TrimSuffix(name, "/") + "/"
		}
		names = append(names, name)
	}
	return c, names, nil
}

// WithDrive calls use with a session. A closed standard output does not kill the program
// meanwhile, which would leave other clients waiting for the session to expire.
func WithDrive(ctx context.Context, a *cli.App, in *cli.Input, c session.Config, use func(transfer.Drive) error) error {
	pipe := make(chan os.Signal, 1)
	signal.Notify(pipe, unix.SIGPIPE)
	defer signal.Stop(pipe)
	return a.Explain(in, a.WithSession(ctx, c, func(client *fuseclient.Client) error {
		d := transfer.Drive{Client: client, Subtree: c.Path}
		if c.Account == nil { // the user IDs of an account's computer mean nothing on the drive
			d.User = meta.Cred{UID: uint32(os.Geteuid()), GID: uint32(os.Getegid())}
		}
		return use(d)
	}))
}

// WithinSubtree keeps a final slash. As for a mount, / stands for the subtree itself.
func WithinSubtree(subtree, name string) (string, error) {
	clean := path.Join("/", name)
	if clean == "/" {
		return subtree, nil
	}
	if !strings.HasPrefix(clean+"/", strings.TrimSuffix(subtree, "/")+"/") {
		return "", errs.E("", errs.Refused, fmt.Sprintf("%q is outside the token's subtree %q", clean, subtree), nil).
			WithHint("paths start at the drive's root, as in " + display.QuotePath(path.Join(subtree, clean)))
	}
	if strings.HasSuffix(name, "/") || strings.HasSuffix(name, "/.") {
		clean += "/"
	}
	return clean, nil
}
