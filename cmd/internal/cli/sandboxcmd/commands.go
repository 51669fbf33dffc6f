// Package sandboxcmd has the commands for sandboxes, their snapshots and images, and `deploy` and `env`.
package sandboxcmd

import (
	"slices"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/selector"
)

// Commands returns the commands of this group, with their flags bound to in.
func Commands(in *cli.Input) []*cli.Command {
	return slices.Concat(sandboxCommands(in), processCommands(in), sandboxSnapshotCommands(in), hostCommands(in), []*cli.Command{deployCommand(in), envCommand(in)})
}

func sandboxCommands(in *cli.Input) []*cli.Command {
	o := new(sandboxOptions)
	name := []cli.Arg{{Name: "NAME", Help: "name of the sandbox"}}
	timeout := in.TimeoutFlag("the control plane")
	return []*cli.Command{
		{
			Name: "sandbox create", Run: o.runSandboxCreate, Summary: "create a sandbox and wait until it is ready",
			Args: []cli.Arg{{Name: "NAME", Optional: true, Help: "name of the sandbox (default: generated)"}},
			Flags: slices.Concat([]cli.Flag{
				in.DataFlag(),
				{Name: "image", To: cli.StringVar(&o.image), Value: "NAME", NoEnv: true, Help: "image to run (default: blaxel/base-image:latest)"},
				{
					Name: "memory", To: cli.MebibytesVar(&o.memory), Value: "SIZE", NoEnv: true,
					Help: "memory limit, such as 2G, or a number of MiB; files outside drives can use half of it (default: 4G)",
				},
				{
					Name: "storage", To: cli.MebibytesVar(&o.storage), Value: "SIZE", NoEnv: true,
					Help: "keep the sandbox's own files on a volume of this size, so that they survive a restart of the host (default: in memory)",
				},
				{
					Name: "env", Short: "e", To: cli.PairsVar(&o.env, "NAME=VALUE"), Value: "NAME=VALUE",
					NoEnv: true, Help: "set an environment variable (repeatable)",
				},
				{
					Name: "label", Short: "l", To: cli.PairsVar(&o.label, "NAME=VALUE"), Value: "NAME=VALUE",
					NoEnv: true, Help: "set a label for drive permissions to match (repeatable)",
				},
				{
					Name: "drive", Short: "d", To: cli.PairsVar(&o.drive, "DRIVE[/PATH]=DIR"), Value: "DRIVE[/PATH]=DIR", NoEnv: true,
					Help: "mount a drive or subtree at DIR in the sandbox; DRIVE@SNAPSHOT is read-only (repeatable)",
				},
				{
					Name: "drive-fork", To: cli.PairsVar(&o.driveFork, "DRIVE[/PATH]=DIR"), Value: "DRIVE[/PATH]=DIR", NoEnv: true,
					Help: "like --drive, but mount a new fork of DRIVE or DRIVE@SNAPSHOT, which is named DRIVE-NAME and outlives the sandbox (repeatable)",
				},
			}, o.overlay.flags(), []cli.Flag{
				{Name: "acl", To: cli.BoolVar(&o.acl), NoEnv: true, Help: "store and enforce POSIX ACLs on these drives"},
				{
					Name: "inotify", To: cli.BoolVar(&o.inotify), Given: &o.inotifyGiven, NoEnv: true,
					Help: "fail unless other mounts' changes raise inotify events, as they do by default where possible; --inotify=false turns them off",
				},
				{
					Name: "volume", To: cli.PairsVar(&o.volume, "NAME=DIR[:ro]"), Value: "NAME=DIR[:ro]",
					NoEnv: true, Help: "attach a volume at DIR in the sandbox (repeatable)",
				},
				{
					Name: "nested", To: cli.BoolVar(&o.nested), NoEnv: true,
					Help: "let bubblewrap, Chromium's sandbox and Podman run inside; the operator must allow it with up --allow-nested",
				},
				cli.RegionFlag(&o.region),
				{Name: "ttl", To: cli.StringVar(&o.ttl), Value: "TIME", NoEnv: true, Help: "terminate the sandbox after this time, such as 30m, 24h or 2w"},
				{Name: "if-not-exists", To: cli.BoolVar(&o.ifNotExists), NoEnv: true, Help: "succeed if the sandbox already exists"},
				timeout,
			}),
			Examples: []cli.Example{
				{Line: "agentdrive sandbox create s1 --memory 512 --label env=dev"},
				{Line: "agentdrive sandbox create s1 --drive demo=/mnt/demo --if-not-exists", Does: "with the whole drive demo"},
				{Line: "agentdrive sandbox create s1 --drive-fork demo=/work", Does: "with its own copy, the drive demo-s1"},
				{Line: "agentdrive sandbox create s1 --label agentdrive-fork=demo=/work", Does: "with a copy that ends with the sandbox"},
				{Line: "agentdrive sandbox create s1 --drive-overlay demo@v1=/work", Does: "with private changes above a snapshot"},
			},
		},
		{Name: "sandbox list", Run: runSandboxList, Summary: "list sandboxes", Flags: []cli.Flag{in.DataFlag(), timeout}},
		o.execCommand(in, name[0]),
		commitCommand(in),
		{
			Name: "sandbox connect", Run: o.runSandboxConnect, Summary: "open an interactive shell in a sandbox", Args: name,
			Help: `Exits with the shell's exit code. If the connection is lost, the shell keeps running for 10
minutes, and --session reconnects to it.`,
			Flags: []cli.Flag{
				in.DataFlag(),
				{Name: "dir", To: cli.StringVar(&o.dir), Value: "DIR", NoEnv: true, Help: "working directory"},
				{Name: "shell", To: cli.StringVar(&o.shell), Value: "PROGRAM", NoEnv: true, Help: "shell to run (default: the sandbox's $SHELL, bash or sh)"},
				{Name: "session", To: cli.StringVar(&o.session), Value: "ID", NoEnv: true, Help: "join this terminal session, or start it (default: a new one)"},
			},
			Examples: []cli.Example{{Line: "agentdrive sandbox connect s1"}},
		},
		{
			Name: "sandbox delete", Run: o.runSandboxDelete, Summary: "delete sandboxes and all their data",
			Args: []cli.Arg{{Name: "NAME", Optional: true, Many: true, Help: "name of a sandbox"}},
			Help: `A sandbox's drives and persistent volumes are flushed first and keep their data, but the forks of its label
agentdrive-fork end with it, and so do the uncommitted changes of its overlay. Its snapshots stay; NAME@SNAPSHOT deletes one.`,
			Flags: []cli.Flag{
				in.DataFlag(), selector.Flag(&o.label, "sandboxes"), timeout,
				{Name: "discard-overlay", To: cli.BoolVar(&o.discardOverlay), NoEnv: true, Help: "skip the commit that the label agentdrive-overlay-commit asks for"},
			},
		},
	}
}
