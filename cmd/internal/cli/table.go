package cli

import (
	"context"
	"runtime"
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

// Command is one command.
type Command struct {
	Name     string // "mount", "drive create"
	Summary  string // one line, no full stop
	Help     string // paragraphs that teach
	Args     []Arg
	Flags    []Flag
	Examples []Example
	Hidden   bool
	Daemon   bool // long-running: serves pprof
	Run      runFunc
}

type runFunc func(ctx context.Context, a *App, in *Input) error

// allFlags describes the flags of c, with those that every command has.
func (c *Command) allFlags() []Flag {
	return slices.Concat(c.Flags, []Flag{new(Input).jsonFlag(), helpFlag()})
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

// table caches a command table whose flags are only described, never parsed.
var table struct {
	once     sync.Once
	sections []section
}

func sections() []section {
	table.once.Do(func() { table.sections = buildSections(new(Input)) })
	return table.sections
}

// Commands lists all commands, in the order of the documentation.
func Commands() []*Command {
	var all []*Command
	for _, s := range sections() {
		all = append(all, s.commands...)
	}
	return all
}

func driveCommands(in *Input) []*Command {
	o := new(driveOptions)
	deletion := new(driveDeleteOptions)
	name := []Arg{{Name: "NAME", Help: "name of the drive"}}
	timeout := in.timeoutFlag("the servers")
	return []*Command{
		{
			Name: "drive create", Run: o.runDriveCreate, Summary: "create a drive", Args: name,
			Help: "A drive is an independent filesystem. Many clients can mount it, or a subtree of it, at the same time.",
			Flags: []Flag{
				in.dataFlag(), in.serversFlag(), in.keyFlag(), {
					Name: "if-not-exists", To: boolVar(&o.ifNotExists), NoEnv: true, Help: "succeed if the drive already exists",
				}, timeout,
			},
			Examples: []Example{{"agentdrive drive create demo", ""}},
		},
		{Name: "drive list", Run: runDriveList, Summary: "list all drives", Flags: []Flag{in.dataFlag(), in.serversFlag(), in.keyFlag(), timeout}},
		{Name: "drive get", Run: runDriveGet, Summary: "show one drive", Args: name, Flags: []Flag{in.dataFlag(), in.serversFlag(), in.keyFlag(), timeout}},
		{
			Name: "drive set", Run: o.runDriveSet, Summary: "set a drive's quotas, rate limits, snapshot schedule, history and policy for cold blocks", Args: name,
			Help: `Operations that would exceed a quota fail with EDQUOT ("disk quota exceeded"), and df reports
the quota as the filesystem size. The file quota counts inodes of all types, including deleted files that are
still open. Holes in sparse files do not count toward the byte quota.

A quota below current usage stops growth but deletes nothing. Settings that you omit are unchanged.

With --max-ops or --max-bandwidth, calls wait instead of failing. The limits apply at once to running mounts.

With --erasure or --tier, blocks are converted in the background once they are old enough. The chunk servers
reach S3 with their own AWS environment variables.`,
			Flags: append([]Flag{
				in.dataFlag(), in.serversFlag(), in.keyFlag(),
				{
					Name: "max-bytes", To: sizeVar(&o.maxBytes), Value: "SIZE", NoEnv: true,
					Help: "byte quota, such as 500M, 1.5G or 2TB (K = KiB = 1024, KB = 1000); 0 or none for no limit",
				},
				{Name: "max-files", To: countVar(&o.maxFiles), Value: "N", NoEnv: true, Help: "file quota; 0 or none for no limit"},
				o.quotaPathFlag(), o.packingFlag(),
				{
					Name: "shared-pages", To: boolVar(&o.sharedPages), Given: &o.setsSharedPages, NoEnv: true,
					Help: "keep one copy of a large file in memory for the sandboxes of a host, also across later forks; such a file cannot be written in place while it is being read; =false to stop",
				},
				{Name: "ttl", To: stringVar(&o.ttl), Given: &o.setsTTL, Value: "TIME", NoEnv: true, Help: "have the control plane delete this fork so long from now, even if it is mounted; never keeps it"},
				{Name: "history", To: intervalVar(&o.history), Value: "TIME", NoEnv: true, Help: "record who changes what, and keep earlier versions for this long; none deletes the history"},
				{Name: "history-max-bytes", To: sizeVar(&o.historyBytes), Value: "SIZE", NoEnv: true, Help: "cut the history's oldest changes while it takes more space than this; 0 or none for no limit"},

				timeout,
			}, slices.Concat(o.limitFlags(), o.scheduleFlags(), o.tierFlags())...),
			Examples: []Example{
				{"agentdrive drive set demo --max-bytes 10GiB --max-files 1000000", ""},
				{"agentdrive drive set demo --max-bytes none", "remove the byte quota"},
				{"agentdrive drive set demo --max-ops 500 --max-bandwidth 20M", "slow the drive down"},
				{"agentdrive drive set demo --path /team/a --max-bytes 10G", "limit one directory tree"},
				{"agentdrive drive set demo --snapshot-every 10m --snapshot-keep 144", ""},
				{"agentdrive drive set demo --erasure 4+2 --cold-after 1h", "store 1.5 bytes per byte instead of 3"},
				{"agentdrive drive set demo --tier s3://archive/drives --tier-after 30d", ""},
			},
		},
		{
			Name: "drive delete", Run: deletion.runDriveDelete, Summary: "delete a drive and everything in it, or a snapshot",
			Args: []Arg{{Name: "NAME", Optional: true, Many: true, Help: "name of the drive, or DRIVE@SNAPSHOT"}},
			Help: "A drive's snapshots are deleted with it, but its forks stay. " +
				"Fails if the drive or a snapshot is mounted anywhere. With --force it is deleted anyway, and its mounts return errors.",
			Flags: []Flag{
				in.dataFlag(), in.serversFlag(), in.keyFlag(), {
					Name: "force", To: boolVar(&deletion.force), NoEnv: true, Help: "delete the drive even if it is mounted",
				}, selectorFlag(&deletion.label, "drives"), timeout,
			},
		},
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

func runVersion(_ context.Context, a *App, _ *Input) error {
	return a.result(map[string]string{
		"version": a.Version, "go": runtime.Version(), "os": runtime.GOOS, "arch": runtime.GOARCH,
	}, "agentdrive %s (%s, %s/%s)", a.Version, runtime.Version(), runtime.GOOS, runtime.GOARCH)
}
