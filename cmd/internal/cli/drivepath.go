package cli

import (
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"agentdrive/cmd/internal/roles"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// isDrivePath reports whether an argument is DRIVE:/PATH. As for scp, a colon after a slash does not count.
func isDrivePath(arg string) bool {
	drive, _, found := strings.Cut(arg, ":")
	return found && drive != "" && !strings.Contains(drive, "/")
}

func (in *Input) drivePathFlags() []Flag {
	return []Flag{in.dataFlag(), in.serversFlag(), in.keyFlag(), in.tokenFileFlag(), in.proxyFlag(), in.timeoutFlag("the servers at the start")}
}

// drivePath returns the session for DRIVE:/PATH, and the clean path.
func (a *App) drivePath(in *Input, arg string, mode meta.MountMode) (c roles.SessionConfig, name string, err error) {
	drive, name, _ := strings.Cut(arg, ":")
	if slices.Contains(strings.Split(name, "/"), "..") {
		return c, "", usage("%q must not contain ..", arg)
	}
	if _, _, snapshot := meta.SplitSnapshot(drive); snapshot && mode != meta.ReadOnly {
		return c, "", errs.E("", errs.ReadOnly, "a snapshot is read-only", nil).WithHint("make a writable copy with `agentdrive drive fork`")
	}
	c = roles.SessionConfig{Config: mountd.Config{Drive: drive, Path: "/", Mode: mode, Log: a.Stderr}, Timeout: in.timeout}
	if a.json {
		c.Log = io.Discard
	}
	if d, err := dataDir(in); err == nil && unix.Access(d.Mounts(), unix.W_OK) == nil {
		c.SessionDir = sessionDir(mountd.Registry(d.Mounts()))
	}
	if c.Servers, c.Proxy, err = route(in); err == nil {
		err = mayMount(in, &c.Config)
	}
	switch {
	case err != nil:
		return c, "", err
	case c.Token == "" && c.Key == nil:
		return c, "", usage("--servers needs --key or --token-file")
	case c.Mode != mode:
		return c, "", errs.E("", errs.Refused, fmt.Sprintf("the token has the mode %s, but a copy to a drive needs rw", c.Mode), nil).
			WithHint("create one with `agentdrive token create`, without --read-only or --append-only")
	}
	name, err = withinSubtree(c.Path, name)
	return c, name, err
}

// withinSubtree keeps a final slash. As for a mount, / stands for the subtree itself.
func withinSubtree(subtree, name string) (string, error) {
	clean := path.Join("/", name)
	if clean == "/" {
		return subtree, nil
	}
	if !strings.HasPrefix(clean+"/", strings.TrimSuffix(subtree, "/")+"/") {
		return "", errs.E("", errs.Refused, fmt.Sprintf("%q is outside the token's subtree %q", clean, subtree), nil).
			WithHint("paths start at the drive's root, as in " + quotePath(path.Join(subtree, clean)))
	}
	if strings.HasSuffix(name, "/") || strings.HasSuffix(name, "/.") {
		clean += "/"
	}
	return clean, nil
}
