package cli

func regionFlag(p *string) Flag {
	return Flag{Name: "region", To: stringVar(p), Value: "NAME", NoEnv: true, Help: "region (default: the first configured region)"}
}

func sandboxCommands(in *Input) []*Command {
	o := new(sandboxOptions)
	name := []Arg{{Name: "NAME", Help: "name of the sandbox"}}
	timeout := in.timeoutFlag("the control plane")
	return []*Command{
		{
			Name: "sandbox create", Run: o.runSandboxCreate, Summary: "create a sandbox and wait until it is ready",
			Args: []Arg{{Name: "NAME", Optional: true, Help: "name of the sandbox (default: generated)"}},
			Flags: []Flag{
				in.dataFlag(),
				{Name: "image", To: stringVar(&o.image), Value: "NAME", NoEnv: true, Help: "image to run (default: blaxel/base-image:latest)"},
				{
					Name: "memory", To: mebibytesVar(&o.memory), Value: "SIZE", NoEnv: true,
					Help: "memory limit, such as 2G, or a number of MiB; files outside drives can use half of it (default: 4G)",
				},
				{
					Name: "storage", To: mebibytesVar(&o.storage), Value: "SIZE", NoEnv: true,
					Help: "keep the sandbox's own files on a volume of this size, so that they survive a restart of the host (default: in memory)",
				},
				{
					Name: "env", Short: "e", To: pairsVar(&o.env, "NAME=VALUE"), Value: "NAME=VALUE",
					NoEnv: true, Help: "set an environment variable (repeatable)",
				},
				{
					Name: "label", Short: "l", To: pairsVar(&o.label, "NAME=VALUE"), Value: "NAME=VALUE",
					NoEnv: true, Help: "set a label for drive permissions to match (repeatable)",
				},
				{
					Name: "drive", Short: "d", To: pairsVar(&o.drive, "DRIVE[/PATH]=DIR"), Value: "DRIVE[/PATH]=DIR", NoEnv: true,
					Help: "mount a drive or subtree at DIR in the sandbox; DRIVE@SNAPSHOT is read-only (repeatable)",
				},
				{
					Name: "drive-fork", To: pairsVar(&o.driveFork, "DRIVE[/PATH]=DIR"), Value: "DRIVE[/PATH]=DIR", NoEnv: true,
					Help: "like --drive, but mount a new fork of DRIVE or DRIVE@SNAPSHOT, which is named DRIVE-NAME and outlives the sandbox (repeatable)",
				},
				{Name: "acl", To: boolVar(&o.acl), NoEnv: true, Help: "store and enforce POSIX ACLs on these drives"},
				{
					Name: "inotify", To: boolVar(&o.inotify), Given: &o.inotifyGiven, NoEnv: true,
					Help: "fail unless other mounts' changes raise inotify events, as they do by default where possible; --inotify=false turns them off",
				},
				{
					Name: "volume", To: pairsVar(&o.volume, "NAME=DIR[:ro]"), Value: "NAME=DIR[:ro]",
					NoEnv: true, Help: "attach a volume at DIR in the sandbox (repeatable)",
				},
				regionFlag(&o.region),
				{Name: "ttl", To: stringVar(&o.ttl), Value: "TIME", NoEnv: true, Help: "terminate the sandbox after this time, such as 30m, 24h or 2w"},
				{Name: "if-not-exists", To: boolVar(&o.ifNotExists), NoEnv: true, Help: "succeed if the sandbox already exists"},
				timeout,
			},
			Examples: []Example{
				{"agentdrive sandbox create s1 --memory 512 --label env=dev", ""},
				{"agentdrive sandbox create s1 --drive demo=/mnt/demo --if-not-exists", "with the whole drive demo"},
				{"agentdrive sandbox create s1 --drive-fork demo=/work", "with its own copy, the drive demo-s1"},
				{"agentdrive sandbox create s1 --label agentdrive-fork=demo=/work", "with a copy that ends with the sandbox"},
			},
		},
		{Name: "sandbox list", Run: runSandboxList, Summary: "list sandboxes", Flags: []Flag{in.dataFlag(), timeout}},
		{
			Name: "sandbox exec", Run: o.runSandboxExec, Summary: "run a command in a sandbox",
			Help: `Streams the command's output byte for byte and exits with its exit code. A single argument is
run by the shell; several are a program and its arguments. If the connection is lost, the command keeps running.

Standard input is forwarded if it is a pipe or a file. Use --no-stdin inside a loop that reads standard input
itself.

With --json, up to 128 MiB of each stream is returned in the result. Output that is not UTF-8 is also returned
as stdoutBase64 or stderrBase64.`,
			Args: append(name[:1:1], Arg{Name: "COMMAND", Many: true, Help: "the command; put -- before it if it has flags"}),
			Flags: []Flag{
				in.dataFlag(), {
					Name: "dir", To: stringVar(&o.dir), Value: "DIR", NoEnv: true, Help: "working directory",
				}, {Name: "no-stdin", To: boolVar(&o.noStdin), NoEnv: true, Help: "do not read standard input, as with ssh -n"},
			},
			Examples: []Example{{"agentdrive sandbox exec s1 -- ls -l /", ""}, {"agentdrive sandbox exec s1 'echo $HOME | wc -c'", ""}},
		},
		{
			Name: "sandbox connect", Run: o.runSandboxConnect, Summary: "open an interactive shell in a sandbox", Args: name,
			Help: `Exits with the shell's exit code. If the connection is lost, the shell keeps running for 10
minutes, and --session reconnects to it.`,
			Flags: []Flag{
				in.dataFlag(),
				{Name: "dir", To: stringVar(&o.dir), Value: "DIR", NoEnv: true, Help: "working directory"},
				{Name: "shell", To: stringVar(&o.shell), Value: "PROGRAM", NoEnv: true, Help: "shell to run (default: the sandbox's $SHELL, bash or sh)"},
				{Name: "session", To: stringVar(&o.session), Value: "ID", NoEnv: true, Help: "join this terminal session, or start it (default: a new one)"},
			},
			Examples: []Example{{"agentdrive sandbox connect s1", ""}},
		},
		{
			Name: "sandbox delete", Run: o.runSandboxDelete, Summary: "delete sandboxes and all their data",
			Args: []Arg{{Name: "NAME", Optional: true, Many: true, Help: "name of a sandbox"}},
			Help: `A sandbox's drives and persistent volumes are flushed first and keep their data, but the forks of its label
agentdrive-fork end with it. Its snapshots stay; NAME@SNAPSHOT deletes one.`,
			Flags: []Flag{in.dataFlag(), selectorFlag(&o.label, "sandboxes"), timeout},
		},
	}
}
