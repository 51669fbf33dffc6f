package cli

import (
	"context"
	"slices"
	"strings"
	"sync"
)

// Arg is a positional argument.
type Arg struct {
	Name     string
	Optional bool
	Many     bool // the last one: more may follow
	Help     string
}

// Example is a command line and what it does.
type Example struct{ Line, Does string }

// Command is one verb.
type Command struct {
	Name     string // "mount", "drive create"
	Summary  string // one line, no full stop
	Help     string // paragraphs that teach
	Args     []Arg
	Flags    []Flag
	Examples []Example
	Hidden   bool
	Daemon   bool // long-running: serves pprof
	Run      func(ctx context.Context, a *App, in *Input) error
}

func (c *Command) allFlags() []Flag {
	return append(c.Flags[:len(c.Flags):len(c.Flags)], jsonFlag, helpFlag)
}

// Flags that several verbs share.
var (
	jsonFlag     = Flag{Name: "json", Help: "print the result as JSON, and errors as JSON on standard error"}
	helpFlag     = Flag{Name: "help", Short: "h", NoEnv: true, Help: "show help"}
	dataFlag     = Flag{Name: "data", Type: Text, Value: "DIR", Default: "./data", Help: "data directory of the local cluster and mounts"}
	serversFlag  = Flag{Name: "servers", Type: Addrs, Value: "HOST:PORT,...", Help: "metadata servers of a remote cluster"}
	keyFlag      = Flag{Name: "key", Type: Text, Value: "FILE", Help: "cluster key file (default: the local cluster's key)"}
	logLevelFlag = Flag{
		Name: "log-level", Type: Choice, Value: "LEVEL", Default: "info",
		Choices: []string{"debug", "info", "warn", "error"}, Help: "minimum log level",
	}
	readyFlag  = Flag{Name: "ready-fd", Type: Number, Value: "FD", Hidden: true}
	parentFlag = Flag{Name: "parent-fd", Type: Number, Value: "FD", Hidden: true}
)

func timeoutFlag(what string) Flag {
	return Flag{Name: "timeout", Type: Duration, Value: "TIME", Default: "60s", Help: "how long to wait for " + what}
}

func find(name string) *Command {
	for _, c := range Commands() {
		if c.Name == name {
			return c
		}
	}
	return nil
}

// section is a group of commands in the help.
type section struct {
	title    string
	commands []*Command
}

// table caches buildSections, which one command line needs many times.
var table struct {
	once     sync.Once
	sections []section
}

func sections() []section {
	table.once.Do(func() { table.sections = buildSections() })
	return table.sections
}

// buildSections is the command table. A name of two words, such as "drive create",
// makes a subcommand.
func buildSections() []section {
	return []section{
		{"Cluster", []*Command{upCommand(), downCommand(), statusCommand(), logsCommand(), doctorCommand(), versionCommand()}},
		{"Storage", slices.Concat(driveCommands(), tokenCommands(), volumeCommands(), volumeTemplateCommands())},
		{
			"Mounts", []*Command{
				mountCommand(), umountCommand(), syncCommand(), quiesceCommand(), resumeCommand(),
				reloadCommand(), detachAllCommand(), watchCommand(), statsCommand(),
			},
		},
		{"Sandboxes", slices.Concat(sandboxCommands(), imageCommands(), []*Command{deployCommand(), envCommand()})},
		{"Agents and functions", slices.Concat(servedKind("agent").commands(), servedKind("function").commands())},
		{"Jobs", jobCommands()},
		{"Models and policies", modelCommands()},
		{"Observability", telemetryCommands()},
		{"Backups and checks", []*Command{backupCommand(), restoreCommand(), fsckCommand()}},
		{"Benchmarks", benchCommands()},
		{"Membership", append(membershipCommands(), ownershipCommands()...)},
		{"Servers", []*Command{
			keyCommand(), metaserverCommand(), chunkserverCommand(), proxyCommand(), controlplaneCommand(),
			mounterCommand(), mountHelperCommand(), guestCommand(), mcpBridgeCommand(),
			codeModeCommand(), confineCommand(),
		}},
		{"Kubernetes", kubernetesCommands()},
	}
}

// Commands lists all commands, in the order of the documentation.
func Commands() []*Command {
	var all []*Command
	for _, s := range sections() {
		all = append(all, s.commands...)
	}
	return all
}

func upCommand() *Command {
	return &Command{
		Name: "up", Run: runUp, Daemon: true, Summary: "start a cluster on this machine",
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
		Flags: append([]Flag{
			dataFlag,
			{Name: "nodes", Type: Number, Value: "N", Help: "number of nodes: 1, or 3 to 9 (default: 1 for a new cluster)"},
			{Name: "groups", Type: Number, Value: "N", Help: "number of Raft groups to spread drives over; fixed at creation (default: 1 for a new cluster)"},
			{Name: "detach", NoEnv: true, Help: "run in the background, return when ready"},
			{Name: "no-respawn", Help: "do not restart servers that exit"},
			apiFlag, gatewayFlag, gatewayURLFlag, lifetimeFlag, netAdminFlag, regionsFlag,
			{Name: "no-controlplane", Help: "run storage only, without the API or sandboxes"},
			timeoutFlag("the cluster to start"), logLevelFlag, readyFlag,
		}, edgeFlags()...),
		Examples: []Example{
			{"agentdrive up", "one process, one copy, in ./data"},
			{"agentdrive up --nodes 3 --detach", "three nodes, in the background"},
		},
	}
}

func downCommand() *Command {
	return &Command{
		Name: "down", Run: runDown, Summary: "stop the cluster on this machine and its mounts",
		Help: `Stops all sandboxes, flushes and unmounts the data directory's mounts, then stops the servers.
Processes that still have files open on a mount are listed and disconnected after the flush. Succeeds if nothing
is running.

Volumes are detached. Data on drives and volumes is kept. Sandboxes lose their processes and all files outside
drives: the next "up" recreates them from their images and remounts their drives. Host mounts must be mounted
again.`,
		Flags: []Flag{
			dataFlag, timeoutFlag("servers to stop before killing them"), {
				Name: "force", NoEnv: true, Help: "discard buffered writes that cannot be flushed, and report the amount",
			},
		},
		Examples: []Example{
			{"agentdrive down", "stop the cluster in ./data"},
		},
	}
}

func statusCommand() *Command {
	return &Command{
		Name: "status", Run: runStatus, Summary: "show cluster health, servers, drives and mounts",
		Help: `A cluster is healthy when every server, Raft group, block, S3 object and volume has been
confirmed good; whatever cannot be checked is listed as a problem. It is serving when enough servers are up to
accept reads and writes.

Exits with 0 if healthy, 7 if degraded and 5 if no server responds. With --wait, exits with 0 once the state is
reached and 5 on timeout. Without --for, the wait also ends when the only problem is that some servers are too
old to be checked, as between the steps of an upgrade.`,
		Flags: []Flag{
			dataFlag, serversFlag, keyFlag,
			{Name: "wait", NoEnv: true, Help: "wait until the cluster reaches the state given by --for"},
			{
				Name: "for", Type: Choice, Value: "STATE", Default: "healthy", Choices: []string{"healthy", "serving", "balanced"},
				NoEnv: true, Help: "state to wait for; balanced is healthy with no blocks left to move or convert",
			},
			timeoutFlag("the state requested with --wait"),
		},
		Examples: []Example{
			{"agentdrive status", ""},
			{"agentdrive status --wait --for serving --timeout 30s", "wait until requests are accepted"},
			{"agentdrive status --json | jq .degraded", "list the problems"},
		},
	}
}

func logsCommand() *Command {
	return &Command{
		Name: "logs", Run: runLogs, Summary: "show the logs of local servers and mounts",
		Args: []Arg{{Name: "ROLE", Optional: true, Help: "a role (metaserver, chunkserver, controlplane, up, mount) or one server, such as metaserver-2"}},
		Flags: []Flag{
			dataFlag,
			{Name: "follow", Short: "f", NoEnv: true, Help: "keep printing new lines"},
			{Name: "lines", Short: "n", Type: Number, Value: "N", Default: "20", NoEnv: true, Help: "number of recent lines to show from each log"},
		},
		Examples: []Example{
			{"agentdrive logs chunkserver -f", "watch all chunkservers"},
			{"agentdrive logs metaserver-2 -n 100", "the last 100 lines of one server"},
		},
	}
}

func driveCommands() []*Command {
	name := []Arg{{Name: "NAME", Help: "name of the drive"}}
	timeout := timeoutFlag("the servers")
	return []*Command{
		{
			Name: "drive create", Run: runDriveCreate, Summary: "create a drive", Args: name,
			Help:     "A drive is an independent filesystem. Many clients can mount it, or a subtree of it, at the same time.",
			Flags:    []Flag{dataFlag, serversFlag, keyFlag, {Name: "if-not-exists", NoEnv: true, Help: "succeed if the drive already exists"}, timeout},
			Examples: []Example{{"agentdrive drive create demo", ""}},
		},
		{Name: "drive list", Run: runDriveList, Summary: "list all drives", Flags: []Flag{dataFlag, serversFlag, keyFlag, timeout}},
		{Name: "drive get", Run: runDriveGet, Summary: "show one drive", Args: name, Flags: []Flag{dataFlag, serversFlag, keyFlag, timeout}},
		{
			Name: "drive set", Run: runDriveSet, Summary: "set a drive's quotas and its policy for cold blocks", Args: name,
			Help: `Operations that would exceed a quota fail with EDQUOT ("disk quota exceeded"), and df reports
the quota as the filesystem size. The file quota counts inodes of all types, including deleted files that are
still open. Holes in sparse files do not count toward the byte quota.

A quota below current usage stops growth but deletes nothing. Settings that you omit are unchanged.

With --erasure or --tier, blocks are converted in the background once they are old enough. The chunk servers
reach S3 with their own AWS environment variables.`,
			Flags: append([]Flag{
				dataFlag, serversFlag, keyFlag,
				{
					Name: "max-bytes", Type: Size, Value: "SIZE", NoEnv: true,
					Help: "byte quota, such as 500M, 1.5G or 2TB (K = KiB = 1024, KB = 1000); 0 or none for no limit",
				},
				{Name: "max-files", Type: Count, Value: "N", NoEnv: true, Help: "file quota; 0 or none for no limit"},
				timeout,
			}, tierFlags()...),
			Examples: []Example{
				{"agentdrive drive set demo --max-bytes 10GiB --max-files 1000000", ""},
				{"agentdrive drive set demo --max-bytes none", "remove the byte quota"},
				{"agentdrive drive set demo --erasure 4+2 --cold-after 1h", "store 1.5 bytes per byte instead of 3"},
				{"agentdrive drive set demo --tier s3://archive/drives --tier-after 30d", ""},
			},
		},
		{
			Name: "drive delete", Run: runDriveDelete, Summary: "delete a drive and everything in it", Args: name,
			Help:  "Fails if the drive is mounted anywhere. With --force it is deleted anyway, and its mounts return errors.",
			Flags: []Flag{dataFlag, serversFlag, keyFlag, {Name: "force", NoEnv: true, Help: "delete the drive even if it is mounted"}, timeout},
		},
	}
}

const appendOnlyHelp = "allow only creating files and directories and appending to files"

func mountCommand() *Command {
	return &Command{
		Name: "mount", Run: runMount, Daemon: true, Summary: "mount a drive, or a subtree of it",
		Help: `Starts a background daemon and returns once the drive is mounted. DIR must be empty and is
created if missing. Repeating an identical mount succeeds and changes nothing.

With --path, only that subtree is accessible. It is created if missing, unless the mount is read-only.

The mount must reach the metadata servers and the chunk servers, directly or through --proxy. It fails if no
chunk server answers within 10 s.`,
		Args: []Arg{{Name: "DRIVE", Help: "name of the drive"}, {Name: "DIR", Help: "empty or new directory"}},
		Flags: []Flag{
			dataFlag, serversFlag, keyFlag,
			{Name: "path", Type: Text, Value: "/SUB", Default: "/", NoEnv: true, Help: "subtree to mount"},
			tokenFileFlag, proxyFlag,
			{Name: "read-only", Help: "allow reading only"},
			{Name: "append-only", Help: appendOnlyHelp},
			{
				Name: "strict",
				Help: "make every change durable before acknowledging it; " +
					"otherwise a crash of this host can lose recent writes that were not fsynced",
			},
			{Name: "allow-other", Help: "allow access by other users, subject to file permissions"},
			{Name: "acl", Help: "store and enforce POSIX ACLs; access by users other than a file's owner becomes slower"},
			{Name: "inotify", Help: "raise inotify events for changes by other mounts"},
			{Name: "foreground", NoEnv: true, Help: "serve in this process until unmounted or SIGTERM"},
			{Name: "metrics", Type: Address, Value: "HOST:PORT", NoEnv: true, Help: "serve Prometheus metrics at this address"},
			cacheSizeFlag, timeoutFlag("the mount"), logLevelFlag, readyFlag,
		},
		Examples: []Example{
			{"agentdrive mount demo /mnt/demo", "the whole drive"},
			{"agentdrive mount demo /mnt/alpha --path /projects/alpha --read-only", "one subtree, read-only"},
			{"agentdrive mount demo /mnt/demo --servers ms1:7001,ms2:7001,ms3:7001 --key agentdrive.key", "from a remote cluster"},
		},
	}
}

func umountCommand() *Command {
	return &Command{
		Name: "umount", Run: runUmount, Summary: "flush and unmount",
		Help: `Flushes buffered writes to the servers, then unmounts. If files are open, it fails and lists the
processes that use them. --lazy detaches the mount now and keeps serving open files until they are closed.
--force disconnects them without flushing and reports how much was discarded.

Also cleans up a mount whose daemon has died.`,
		Args: []Arg{{Name: "DIR", Help: "the mount point"}},
		Flags: []Flag{
			dataFlag,
			{Name: "lazy", NoEnv: true, Help: "detach a busy mount"},
			{Name: "force", NoEnv: true, Help: "discard buffered writes and disconnect open files"},
			timeoutFlag("the flush"),
		},
		Examples: []Example{{"agentdrive umount /mnt/demo", ""}},
	}
}

func syncCommand() *Command {
	return &Command{
		Name: "sync", Run: runSync, Summary: "make everything written on a mount durable",
		Help: "The kernel does not forward sync(2) or syncfs(2) to this filesystem, so use this command instead. " +
			"When it returns, all earlier writes on the mount are on stable storage on a majority of servers.",
		Args:     []Arg{{Name: "DIR", Help: "a mount point, or a directory in it"}},
		Flags:    []Flag{dataFlag, timeoutFlag("the flush")},
		Examples: []Example{{"agentdrive sync /mnt/demo", ""}},
	}
}

func serverFlags() []Flag {
	return []Flag{
		dataFlag,
		{Name: "listen", Type: Address, Value: "HOST:PORT", Help: "address to listen on"},
		{Name: "advertise", Type: Address, Value: "HOST:PORT", Help: "address at which clients and other servers reach this one, if it is not --listen"},
		{Name: "id", Type: Number, Value: "N", Help: "permanent server ID, from 1, unique within the role"},
		{Name: "key", Type: Text, Value: "FILE", Help: "cluster key file, the same on all servers (default: the copy saved in the data directory)"},
		{Name: "cluster", Type: Text, Value: "ID", Help: "expected cluster ID, in hex (default: from the data directory or the peers)"},
		logLevelFlag, parentFlag,
	}
}

func metaserverCommand() *Command {
	return &Command{
		Name: "metaserver", Run: runMetaserver, Daemon: true, Summary: "run a metadata server",
		Help: `Runs until SIGTERM. Give every metadata server the same --peers list, including itself; the list
forms the cluster on first start. Three servers tolerate one failure, and five tolerate two. To add a server to
a running cluster, start it with --join, a new --id and an empty directory; it votes once it has caught up.

All servers share a key file, created by "agentdrive key", which authenticates them and encrypts traffic between
hosts (TLS).`,
		Flags: append([]Flag{
			{Name: "peers", Type: Text, Value: "ID=HOST:PORT,...", Help: "all metadata servers; a list without IDs is numbered from 1 in order"},
			{Name: "join", Help: "join the running cluster of the servers in --peers instead of forming one"},
			{Name: "copies", Type: Number, Value: "N", Default: "3", Help: "copies of each block in a new cluster: 3 or 1"},
			{
				Name: "groups", Type: Number, Value: "N", Default: "1",
				Help: "number of Raft groups to spread drives over; to add groups, restart each server with a higher number",
			},
		}, serverFlags()...),
		Examples: []Example{{
			"agentdrive metaserver --data /srv/ad/meta --listen ms1:7001 --id 1 " +
				"--peers 1=ms1:7001,2=ms2:7001,3=ms3:7001 --key /etc/agentdrive.key",
			"",
		}},
	}
}

func chunkserverCommand() *Command {
	return &Command{
		Name: "chunkserver", Run: runChunkserver, Daemon: true, Summary: "run a chunk server",
		Help: "Joins the cluster of the metadata servers in --peers and runs until SIGTERM. " +
			"A new server receives its share of the existing blocks. The copies of a block are spread over zones, then racks, then hosts.",
		Flags: append([]Flag{
			{Name: "peers", Type: Addrs, Value: "HOST:PORT,...", Help: "metadata servers, as HOST:PORT or ID=HOST:PORT"},
			{Name: "zone", Type: Text, Value: "NAME", Help: "the zone that this server is in"},
			{Name: "rack", Type: Text, Value: "NAME", Help: "the rack that this server is in, unique across zones"},
		}, serverFlags()...),
		Examples: []Example{{
			"agentdrive chunkserver --data /srv/ad/chunk --listen cs1:7002 --id " +
				"1 --peers ms1:7001,ms2:7001,ms3:7001 --key /etc/agentdrive.key",
			"",
		}},
	}
}

func doctorCommand() *Command {
	return &Command{
		Name: "doctor", Run: runDoctor, Summary: "check that this host meets the requirements",
		Help:  "Checks the kernel, FUSE, disk space and the data directory, and suggests a fix for each problem. Exits with 0 unless a requirement is not met.",
		Flags: []Flag{dataFlag},
	}
}

func versionCommand() *Command {
	return &Command{Name: "version", Run: runVersion, Summary: "print the version of this program"}
}

// words of the usage line.
func (c *Command) usageLine() string {
	parts := []string{"agentdrive", c.Name}
	for _, a := range c.Args {
		name := a.Name
		if a.Many {
			name += "..."
		}
		if a.Optional {
			name = "[" + name + "]"
		}
		parts = append(parts, name)
	}
	return strings.Join(append(parts, "[FLAGS]"), " ")
}
