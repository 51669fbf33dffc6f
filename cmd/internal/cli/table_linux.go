package cli

import "slices"

// buildSections is the command table. A name of two words, such as "drive create",
// makes a subcommand. The flags are bound to in and to new options structs.
func buildSections(in *Input) []section {
	return []section{
		{"Account", loginCommands(in)},
		{"Cluster", []*Command{upCommand(in), downCommand(in), statusCommand(in), topCommand(in), logsCommand(in), doctorCommand(in), versionCommand()}},
		{"Storage", slices.Concat(driveCommands(in), driveSnapshotCommands(in), driveImportCommands(in), []*Command{drivePushCommand(in), s3KeyCommand(in)},
			tokenCommands(in), volumeCommands(in), volumeTemplateCommands(in))},
		{
			"Mounts", []*Command{
				mountCommand(in), umountCommand(in), syncCommand(in), quiesceCommand(in), resumeCommand(in),
				reloadCommand(in), detachAllCommand(in), watchCommand(in), locksCommand(in), statsCommand(in),
			},
		},
		{"Files", []*Command{lsCommand(in), cpCommand(in), catCommand(in), mvCommand(in), rmCommand(in), warmCommand(in), mcpCommand(in)}},
		{"Sandboxes", slices.Concat(sandboxCommands(in), sandboxSnapshotCommands(in), imageCommands(in), []*Command{deployCommand(in), envCommand(in)})},
		{"Agents and functions", slices.Concat(servedKind("agent").commands(in), servedKind("function").commands(in))},
		{"Jobs", jobCommands(in)},
		{"Models and policies", modelCommands(in)},
		{"Observability", telemetryCommands(in)},
		{"Backups and checks", []*Command{backupCommand(in), pruneCommand(), restoreCommand(in), fsckCommand(in)}},
		{"Benchmarks", benchCommands(in)},
		{"Membership", append(membershipCommands(in), ownershipCommands(in)...)},
		{"Servers", []*Command{
			keyCommand(in), metaserverCommand(in), chunkserverCommand(in), proxyCommand(in), s3Command(in), controlplaneCommand(in),
			mounterCommand(in), mountHelperCommand(), guestCommand(), mcpBridgeCommand(),
			codeModeCommand(), confineCommand(),
		}},
		{"Kubernetes", kubernetesCommands(in)},
	}
}

func upCommand(in *Input) *Command {
	o := new(upOptions)
	return &Command{
		Name: "up", Run: o.runUp, Daemon: true, Summary: "start a cluster on this machine",
		Help: `Starts the cluster in the data directory, creating it on first use, and prints "ready" once it
is serving. Runs until SIGTERM or Ctrl-C, or in the background with --detach.

By default there is one node and ONE copy of all data, so losing the disk loses the data. With --nodes 3, three
metadata servers and three chunk servers run as separate processes, and the cluster tolerates the loss of one of
each. A server that exits is restarted after 10 s. This protects against process failures only; to survive a
disk or host failure, run "agentdrive metaserver" and "agentdrive chunkserver" on three hosts.

The control plane also starts and serves the REST API (see "agentdrive env"). Sandboxes require root; drives do
not.

Settings are saved in the data directory and reused until you pass another value, such as
--no-controlplane=false. They cannot change while the cluster is running. The number of nodes is fixed at
creation. The servers exit when "up" does, even on kill -9, and the next "up" resumes from the same data.`,
		Flags: slices.Concat([]Flag{
			in.dataFlag(),
			{Name: "nodes", To: intVar(&o.nodes), Value: "N", Help: "number of nodes: 1, or 3 to 9 (default: 1 for a new cluster)"},
			{
				Name: "groups", To: intVar(&o.groups), Value: "N",
				Help: "number of Raft groups to spread drives over; fixed at creation (default: 1 for a new cluster)",
			},
			{Name: "detach", To: boolVar(&o.detach), NoEnv: true, Help: "run in the background, return when ready"},
			{Name: "no-respawn", To: boolVar(&o.noRespawn), Help: "do not restart servers that exit"},
		}, o.apiFlags(), []Flag{
			{Name: "no-controlplane", To: boolVar(&o.noControlplane), Help: "run storage only, without the API or sandboxes"},
			in.timeoutFlag("the cluster to start"), in.logLevelFlag(), in.readyFlag(),
		}, o.edgeFlags()),
		Examples: []Example{
			{"agentdrive up", "one process, one copy, in ./data"},
			{"agentdrive up --nodes 3 --detach", "three nodes, in the background"},
		},
	}
}

func downCommand(in *Input) *Command {
	o := new(downOptions)
	return &Command{
		Name: "down", Run: o.runDown, Summary: "stop the cluster on this machine and its mounts",
		Help: `Stops all sandboxes, flushes and unmounts the data directory's mounts, then stops the servers.
Processes that still have files open on a mount are listed and disconnected after the flush. Succeeds if nothing
is running.

Volumes are detached. Data on drives and volumes is kept. Sandboxes lose their processes and all files outside
drives: the next "up" recreates them from their images and remounts their drives. Host mounts must be mounted
again.`,
		Flags: []Flag{
			in.dataFlag(), in.timeoutFlag("servers to stop before killing them"), {
				Name: "force", To: boolVar(&o.force), NoEnv: true, Help: "discard buffered writes that cannot be flushed, and report the amount",
			},
		},
		Examples: []Example{
			{"agentdrive down", "stop the cluster in ./data"},
		},
	}
}

func statusCommand(in *Input) *Command {
	o := new(statusOptions)
	return &Command{
		Name: "status", Run: o.runStatus, Summary: "show cluster health, servers, drives and mounts",
		Help: `A cluster is healthy when every server, Raft group, block, S3 object and volume has been
confirmed good; whatever cannot be checked is listed as a problem. It is serving when enough servers are up to
accept reads and writes.

Exits with 0 if healthy, 7 if degraded and 5 if no server responds. With --wait, exits with 0 once the state is
reached and 5 on timeout. Without --for, the wait also ends when the only problem is that some servers are too
old to be checked, as between the steps of an upgrade.`,
		Flags: []Flag{
			in.dataFlag(), in.serversFlag(), in.keyFlag(),
			{Name: "wait", To: boolVar(&o.wait), NoEnv: true, Help: "wait until the cluster reaches the state given by --for"},
			{
				Name: "for", To: choiceVar(&o.state, "healthy", "serving", "balanced"), Given: &o.stateGiven, Value: "STATE", Default: "healthy",
				NoEnv: true, Help: "state to wait for; balanced is healthy with no blocks left to move or convert",
			},
			in.timeoutFlag("the state requested with --wait"),
		},
		Examples: []Example{
			{"agentdrive status", ""},
			{"agentdrive status --wait --for serving --timeout 30s", "wait until requests are accepted"},
			{"agentdrive status --json | jq .degraded", "list the problems"},
		},
	}
}

func logsCommand(in *Input) *Command {
	o := new(logsOptions)
	return &Command{
		Name: "logs", Run: o.runLogs, Summary: "show the logs of local servers and mounts",
		Args: []Arg{{Name: "ROLE", Optional: true, Help: "a role (metaserver, chunkserver, controlplane, up, mount) or one server, such as metaserver-2"}},
		Flags: []Flag{
			in.dataFlag(),
			{Name: "follow", To: boolVar(&o.follow), Short: "f", NoEnv: true, Help: "keep printing new lines"},
			{Name: "lines", Short: "n", To: intVar(&o.lines), Value: "N", Default: "20", NoEnv: true, Help: "number of recent lines to show from each log"},
		},
		Examples: []Example{
			{"agentdrive logs chunkserver -f", "watch all chunkservers"},
			{"agentdrive logs metaserver-2 -n 100", "the last 100 lines of one server"},
		},
	}
}

func mountCommand(in *Input) *Command {
	o := new(mountOptions)
	return &Command{
		Name: "mount", Run: o.runMount, Daemon: true, Summary: "mount a drive, or a subtree of it",
		Help: `Starts a background daemon and returns once the drive is mounted. DIR must be empty and is
created if missing. Repeating an identical mount succeeds and changes nothing.

With --path, only that subtree is accessible. It is created if missing, unless the mount is read-only.

The mount must reach the metadata servers and the chunk servers, directly or through --proxy. It fails if no
chunk server answers within 10 s.`,
		Args: []Arg{{Name: "DRIVE", Help: "name of the drive, or DRIVE@SNAPSHOT, which is read-only"}, {Name: "DIR", Help: "empty or new directory"}},
		Flags: []Flag{
			in.dataFlag(), in.serversFlag(), in.keyFlag(),
			{Name: "path", To: stringVar(&o.path), Value: "/SUB", Default: "/", NoEnv: true, Help: "subtree to mount"},
			in.tokenFileFlag(), in.proxyFlag(),
			{Name: "read-only", To: boolVar(&o.readOnly), Help: "allow reading only"},
			{Name: "append-only", To: boolVar(&o.appendOnly), Help: appendOnlyHelp},
			{
				Name: "strict", To: boolVar(&o.strict),
				Help: "make every change durable before acknowledging it; " +
					"otherwise a crash of this host can lose recent writes that were not fsynced",
			},
			{
				Name: "cached-files", To: intVar(&o.cachedFiles), Value: "N",
				Help: "keep the metadata of this many files and directories in memory, at about 800 bytes each; " +
					"the content of small files may take another 512 bytes for each, or 32 MiB if that is more (default: 262144)",
			},
			actorFlag(&o.actor),
			{Name: "allow-other", To: boolVar(&o.allowOther), Help: "allow access by other users, subject to file permissions"},
			{Name: "acl", To: boolVar(&o.acl), Help: "store and enforce POSIX ACLs; access by users other than a file's owner becomes slower"},
			{Name: "inotify", To: boolVar(&o.inotify), Default: "true", Help: "raise inotify events for changes by other mounts; --inotify=false turns them off"},
			{Name: "foreground", To: boolVar(&o.foreground), NoEnv: true, Help: "serve in this process until unmounted or SIGTERM"},
			{Name: "metrics", To: addressVar(&o.metrics), Value: "HOST:PORT", NoEnv: true, Help: "serve Prometheus metrics at this address"},
			cacheSizeFlag(&o.cacheSize), in.timeoutFlag("the mount"), in.logLevelFlag(), in.readyFlag(),
			{Name: "account", To: stringVar(&in.daemonAccount), Value: "OWNER", Hidden: true},
		},
		Examples: []Example{
			{"agentdrive mount demo /mnt/demo", "the whole drive"},
			{"agentdrive mount demo /mnt/alpha --path /projects/alpha --read-only", "one subtree, read-only"},
			{"agentdrive mount demo /mnt/demo --servers ms1:7001,ms2:7001,ms3:7001 --key agentdrive.key", "from a remote cluster"},
		},
	}
}

func umountCommand(in *Input) *Command {
	o := new(umountOptions)
	return &Command{
		Name: "umount", Run: o.runUmount, Summary: "flush and unmount",
		Help: `Flushes buffered writes to the servers, then unmounts. If files are open, it fails and lists the
processes that use them. --lazy detaches the mount now and keeps serving open files until they are closed.
--force disconnects them without flushing and reports how much was discarded.

Also cleans up a mount whose daemon has died.`,
		Args: []Arg{{Name: "DIR", Help: "the mount point"}},
		Flags: []Flag{
			in.dataFlag(),
			{Name: "lazy", To: boolVar(&o.lazy), NoEnv: true, Help: "detach a busy mount"},
			{Name: "force", To: boolVar(&o.force), NoEnv: true, Help: "discard buffered writes and disconnect open files"},
			in.timeoutFlag("the flush"),
		},
		Examples: []Example{{"agentdrive umount /mnt/demo", ""}},
	}
}

func syncCommand(in *Input) *Command {
	return &Command{
		Name: "sync", Run: runSync, Summary: "make everything written on a mount durable",
		Help: "The kernel does not forward sync(2) or syncfs(2) to this filesystem, so use this command instead. " +
			"When it returns, all earlier writes on the mount are on stable storage on a majority of servers.",
		Args:     []Arg{{Name: "DIR", Help: "a mount point, or a directory in it"}},
		Flags:    []Flag{in.dataFlag(), in.timeoutFlag("the flush")},
		Examples: []Example{{"agentdrive sync /mnt/demo", ""}},
	}
}

func metaserverCommand(in *Input) *Command {
	o := new(serverOptions)
	return &Command{
		Name: "metaserver", Run: o.runMetaserver, Daemon: true, Summary: "run a metadata server",
		Help: `Runs until SIGTERM. Give every metadata server the same --peers list, including itself; the list
forms the cluster on first start. Three servers tolerate one failure, and five tolerate two. To add a server to
a running cluster, start it with --join, a new --id and an empty directory; it votes once it has caught up.

All servers share a key file, created by "agentdrive key", which authenticates them and encrypts traffic between
hosts (TLS).`,
		Flags: append([]Flag{
			{Name: "peers", To: stringVar(&o.peers), Value: "ID=HOST:PORT,...", Help: "all metadata servers; a list without IDs is numbered from 1 in order"},
			{Name: "join", To: boolVar(&o.join), Help: "join the running cluster of the servers in --peers instead of forming one"},
			{Name: "join-if-unlisted", To: boolVar(&o.joinIfUnlisted), Help: "act as with --join if --peers has no server of this --id, so that all can share their flags"},
			{Name: "copies", To: intVar(&o.copies), Value: "N", Default: "3", Help: "copies of each block in a new cluster: 3 or 1"},
			{
				Name: "groups", To: intVar(&o.groups), Value: "N", Default: "1",
				Help: "least number of Raft groups to spread drives over; the cluster adds more as they fill",
			},
		}, o.serverFlags(in)...),
		Examples: []Example{{
			"agentdrive metaserver --data /srv/ad/meta --listen ms1:7001 --id 1 " +
				"--peers 1=ms1:7001,2=ms2:7001,3=ms3:7001 --key /etc/agentdrive.key",
			"",
		}},
	}
}

func chunkserverCommand(in *Input) *Command {
	o := new(serverOptions)
	return &Command{
		Name: "chunkserver", Run: o.runChunkserver, Daemon: true, Summary: "run a chunk server",
		Help: "Joins the cluster of the metadata servers in --peers and runs until SIGTERM. " +
			"A new server receives its share of the existing blocks. The copies of a block are spread over zones, then racks, then hosts.",
		Flags: append([]Flag{
			{Name: "peers", To: addressesVar(&o.metaservers), Value: "HOST:PORT,...", Help: "metadata servers, as HOST:PORT or ID=HOST:PORT"},
		}, o.serverFlags(in)...),
		Examples: []Example{{
			"agentdrive chunkserver --data /srv/ad/chunk --listen cs1:7002 --id " +
				"1 --peers ms1:7001,ms2:7001,ms3:7001 --key /etc/agentdrive.key",
			"",
		}},
	}
}

func doctorCommand(in *Input) *Command {
	o := new(vmOptions)
	return &Command{
		Name: "doctor", Run: o.runDoctor, Summary: "check that this host meets the requirements",
		Help:  "Checks the kernel, FUSE, disk space and the data directory, and suggests a fix for each problem. Exits with 0 unless a requirement is not met.",
		Flags: []Flag{in.dataFlag(), o.kernelFlag()},
	}
}

const appendOnlyHelp = "allow only creating files and directories and appending to files"

func (o *serverOptions) serverFlags(in *Input) []Flag {
	return []Flag{
		in.dataFlag(),
		{Name: "listen", To: addressVar(&o.listen), Value: "HOST:PORT", Help: "address to listen on"},
		{
			Name: "advertise", To: addressVar(&o.advertise), Value: "HOST:PORT",
			Help: "address at which clients and other servers reach this one, if it is not --listen",
		},
		{Name: "id", To: intVar(&o.id), Value: "N", Help: "permanent server ID, from 1, unique within the role"},
		{Name: "key", To: stringVar(&in.key), Value: "FILE", Help: "cluster key file, the same on all servers (default: the copy saved in the data directory)"},
		{Name: "cluster", To: stringVar(&o.cluster), Value: "ID", Help: "expected cluster ID, in hex (default: from the data directory or the peers)"},
		in.logLevelFlag(), in.parentFlag(),
		{Name: "zone", To: stringVar(&o.zone), Value: "NAME", Help: "the zone that this server is in"},
		{Name: "rack", To: stringVar(&o.rack), Value: "NAME", Help: "the rack that this server is in, unique across zones"},
	}
}
