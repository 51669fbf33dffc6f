//go:build linux

package root

import (
	"cmp"
	"context"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"
	"golang.org/x/sys/unix"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/mountcmd"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/errs"
)

// Exit codes of mount(8) and umount(8).
const (
	helperUsage  = 1
	helperFailed = 32
)

// RunAs is Run for a program that was started under the given name. mount(8) and
// umount(8) start it through links with the names of their helpers.
func RunAs(ctx context.Context, a *cli.App, name string, args []string) int {
	var err error
	switch name {
	case "mount.agentdrive":
		err = mountHelper(ctx, a, args)
	case "umount." + mountd.FSType:
		err = umountHelper(ctx, args)
	default:
		return Run(ctx, a, args)
	}
	if err == nil {
		return cli.ExitDone
	}
	cli.PrintError(a.Stderr, err, false)
	if cli.ExitCode(err) == cli.ExitUsage {
		return helperUsage
	}
	return helperFailed
}

// helperFlags has the flags that mount(8) and umount(8) both pass.
func helperFlags() *pflag.FlagSet {
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	flags.Usage = func() {}
	flags.BoolP("no-mtab", "n", false, "")
	flags.BoolP("verbose", "v", false, "")
	flags.StringP("types", "t", "", "")
	return flags
}

func mountHelper(ctx context.Context, a *cli.App, args []string) error {
	flags := helperFlags()
	options, sloppy, fake := flags.StringArrayP("options", "o", nil, ""), flags.BoolP("sloppy", "s", false, ""), flags.BoolP("fake", "f", false, "")
	const synopsis = "usage: mount -t agentdrive DRIVE[/PATH] DIR [-o OPTIONS]"
	if err := flags.Parse(args); err != nil {
		return cli.Usage("%v", err).WithHint(synopsis)
	} else if flags.NArg() != 2 {
		return cli.Usage("expected a drive and a directory").WithHint(synopsis)
	}
	set, noexec, err := translateMountOptions(strings.Join(*options, ","), *sloppy)
	if err != nil {
		return err
	}
	drive, path, hasPath := strings.Cut(strings.TrimPrefix(flags.Arg(0), "agentdrive:"), "/")
	if hasPath && set["path"] != "" {
		return cli.Usage("the path is given both after the drive and as an option")
	} else if hasPath {
		set["path"] = "/" + path
	}
	if set["data"] == "" && !slices.ContainsFunc(a.Env, func(kv string) bool { return strings.HasPrefix(kv, cli.DataVariable+"=") }) {
		set["data"] = mountcmd.LocalData
		if set["servers"]+set["proxy"] != "" {
			set["data"] = mountcmd.ClientData
		} else if host := a.HostCluster(); host != nil {
			set["data"], set["servers"] = cmp.Or(host["DATA"], mountcmd.ClientData), host["SERVERS"]
			if set["key"]+set["token-file"] == "" {
				set["key"] = host["KEY"]
			}
		}
	}
	command := []string{"mount"}
	for name, value := range set {
		command = append(command, "--"+name+"="+value)
	}
	c, in, err := parse(a, append(command, "--", drive, flags.Arg(1)))
	if c == nil || *fake {
		return err
	}
	quiet := *a
	if verbose, _ := flags.GetBool("verbose"); !verbose {
		quiet.Stdout = io.Discard
	}
	if err := c.Run(ctx, &quiet, in); err != nil || !noexec {
		return err
	}
	attr := &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_NOEXEC}
	if err := unix.MountSetattr(unix.AT_FDCWD, flags.Arg(1), 0, attr); err != nil {
		_ = unix.Unmount(flags.Arg(1), unix.MNT_DETACH) // the error says enough
		return errs.E("mount", errs.Unsupported, "cannot apply noexec, which needs Linux 5.12", err)
	}
	return nil
}

// passiveOptions are for mount(8) and systemd, or ask for what every mount does.
var passiveOptions = []string{
	"", "defaults", "auto", "noauto", "nofail", "_netdev", "nouser", "async", "nosuid", "nodev",
	"noatime", "nodiratime", "relatime", "default_permissions",
}

// translateMountOptions translates the options of mount(8) into flags of the mount command.
func translateMountOptions(text string, sloppy bool) (set map[string]string, noexec bool, err error) {
	set = map[string]string{}
	if os.Geteuid() == 0 {
		set["allow-other"] = "true" // as on any other filesystem in fstab
	}
	previous := ""
	for option := range strings.SplitSeq(text, ",") {
		option = strings.TrimSpace(option)
		name, value, hasValue := strings.Cut(option, "=")
		name = strings.ToLower(name)
		if _, err := cli.ParseServerList("", option); err == nil && previous == "servers" {
			set[previous] += "," + option // the list has commas too
			continue
		}
		previous = name
		flagName := strings.ReplaceAll(name, "_", "-")
		i := slices.IndexFunc(find("mount").Flags, func(f cli.Flag) bool { return f.Name == flagName && !f.Hidden && f.Name != "foreground" })
		switch {
		case slices.Contains(passiveOptions, name), strings.HasPrefix(name, "x-"), name == "comment":
		case name == "ro":
			set["read-only"] = "true"
		case name == "rw": // mount(8) always passes one of the two
		case name == "sync":
			set["strict"] = "true"
		case name == "noinotify":
			set["inotify"] = "false"
		case name == "exec", name == "noexec":
			noexec = name == "noexec"
		case name == "remount":
			return nil, false, cli.Usage("a drive cannot be remounted").WithHint("unmount it and mount it again")
		case name == "suid", name == "dev":
			return nil, false, cli.Usage("option %s is not supported: drives are always mounted nosuid and nodev", name)
		case i >= 0 && hasValue:
			set[flagName] = strings.Trim(value, `"`)
		case i >= 0 && find("mount").Flags[i].To.Type == cli.Bool:
			set[flagName] = "true"
		case i >= 0:
			return nil, false, cli.Usage("option %s needs a value", name)
		case !sloppy:
			return nil, false, cli.Usage("unknown mount option %q", option).WithHint("the options are the flags of `agentdrive mount --help`, without dashes")
		}
	}
	return set, noexec, nil
}

// umountHelper makes buffered writes durable before it unmounts, so that a shutdown
// does not take the network away first. It does not ask the daemon to unmount,
// because this may be a bind mount or another mount namespace.
func umountHelper(ctx context.Context, args []string) error {
	flags := helperFlags()
	lazy, force := flags.BoolP("lazy", "l", false, ""), flags.BoolP("force", "f", false, "")
	flags.BoolP("read-only", "r", false, "")
	if err := flags.Parse(args); err != nil || flags.NArg() != 1 {
		return cli.Usage("usage: umount [-l] [-f] DIR")
	}
	dir, err := mountd.Canonical(flags.Arg(0))
	if err != nil {
		return err
	}
	how := 0
	if *lazy {
		how |= unix.MNT_DETACH
	}
	if *force {
		how |= unix.MNT_FORCE
	}
	var lost error
	if r := mountcmd.SystemMounts.Locate(dir); how == 0 && r.Served(dir) {
		ctx, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		if lost = r.Sync(ctx, dir); errs.Is(lost, errs.Timeout) || errs.Is(lost, errs.Canceled) {
			return errs.E("umount", errs.Timeout, "timed out flushing buffered writes", lost).
				WithHint("retry when the servers are back, or discard the writes with `agentdrive umount --force`")
		} else if !errs.Is(lost, errs.IO) {
			lost = nil // the session is over, or the daemon is ending
		}
	}
	if err := mountd.Unmount(dir, how); err != nil {
		return err
	}
	return lost
}
