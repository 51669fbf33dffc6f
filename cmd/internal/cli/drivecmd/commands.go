// Package drivecmd has the subcommands of `drive`: settings, snapshots, forks, merges, history and buckets.
package drivecmd

import (
	"slices"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/selector"
	"agentdrive/metaserver/meta"
)

// Commands returns the commands of this group, with their flags bound to in.
func Commands(in *cli.Input) []*cli.Command {
	return slices.Concat(driveCommands(in), driveSnapshotCommands(in), hostCommands(in))
}

func driveCommands(in *cli.Input) []*cli.Command {
	o := &driveOptions{settings: new(meta.SettingsChange)}
	deletion := new(driveDeleteOptions)
	name := []cli.Arg{{Name: "NAME", Help: "name of the drive"}}
	timeout := in.TimeoutFlag("the servers")
	return []*cli.Command{
		{
			Name: "drive create", Run: o.runDriveCreate, Summary: "create a drive", Args: name,
			Help: "A drive is an independent filesystem. Many clients can mount it, or a subtree of it, at the same time.",
			Flags: []cli.Flag{
				in.DataFlag(), in.ServersFlag(), in.KeyFlag(), {
					Name: "if-not-exists", To: cli.BoolVar(&o.ifNotExists), NoEnv: true, Help: "succeed if the drive already exists",
				}, timeout,
			},
			Examples: []cli.Example{{Line: "agentdrive drive create demo"}},
		},
		{
			Name: "drive list", Run: runDriveList, Summary: "list all drives",
			Help: `The column FORK says whether a fork is unchanged, changed or merged. A fork is changed if "drive diff" lists
anything, also after a merge. It can also be undone (its merge), orphaned (its parent was deleted) or unknown.`,
			Flags: []cli.Flag{in.DataFlag(), in.ServersFlag(), in.KeyFlag(), timeout},
		},
		{Name: "drive get", Run: runDriveGet, Summary: "show one drive", Args: name, Flags: []cli.Flag{in.DataFlag(), in.ServersFlag(), in.KeyFlag(), timeout}},
		{
			Name: "drive set", Run: o.runDriveSet, Summary: "set a drive's quotas, rate limits, snapshot schedule, history and policy for cold blocks", Args: name,
			Help: `Operations that would exceed a quota fail with EDQUOT ("disk quota exceeded"), and df reports
the quota as the filesystem size. The file quota counts inodes of all types, including deleted files that are
still open. Holes in sparse files do not count toward the byte quota.

A quota below current usage stops growth but deletes nothing. Settings that you omit are unchanged.

With --max-ops or --max-bandwidth, calls wait instead of failing. The limits apply at once to running mounts.

With --erasure or --tier, blocks are converted in the background once they are old enough. The chunk servers
reach S3 with their own AWS environment variables.`,
			Flags: slices.Concat([]cli.Flag{
				in.DataFlag(), in.ServersFlag(), in.KeyFlag(),
				{
					Name: "max-bytes", To: cli.SizeVar(&o.maxBytes), Value: "SIZE", NoEnv: true,
					Help: "byte quota, such as 500M, 1.5G or 2TB (K = KiB = 1024, KB = 1000); 0 or none for no limit",
				},
				{Name: "max-files", To: cli.CountVar(&o.maxFiles), Value: "N", NoEnv: true, Help: "file quota; 0 or none for no limit"},
				o.quotaPathFlag(),
			}, settingFlags(o.settings), []cli.Flag{
				{Name: "ttl", To: cli.StringVar(&o.ttl), Given: &o.setsTTL, Value: "TIME", NoEnv: true, Help: "have the control plane delete this fork so long from now, even if it is mounted; never keeps it"},
				{Name: "history", To: intervalVar(&o.history), Value: "TIME", NoEnv: true, Help: "record who changes what, and keep earlier versions for this long; none deletes the history"},
				{Name: "history-max-bytes", To: cli.SizeVar(&o.historyBytes), Value: "SIZE", NoEnv: true, Help: "cut the history's oldest changes while it takes more space than this; 0 or none for no limit"},

				timeout,
			}, o.limitFlags(), o.scheduleFlags(), o.Flags()),
			Examples: []cli.Example{
				{Line: "agentdrive drive set demo --max-bytes 10GiB --max-files 1000000"},
				{Line: "agentdrive drive set demo --max-bytes none", Does: "remove the byte quota"},
				{Line: "agentdrive drive set demo --max-ops 500 --max-bandwidth 20M", Does: "slow the drive down"},
				{Line: "agentdrive drive set demo --path /team/a --max-bytes 10G", Does: "limit one directory tree"},
				{Line: "agentdrive drive set demo --snapshot-every 10m --snapshot-keep 144"},
				{Line: "agentdrive drive set demo --erasure 4+2 --cold-after 1h", Does: "store 1.5 bytes per byte instead of 3"},
				{Line: "agentdrive drive set demo --tier s3://archive/drives --tier-after 30d"},
			},
		},
		{
			Name: "drive delete", Run: deletion.runDriveDelete, Summary: "delete a drive and everything in it, or a snapshot",
			Args: []cli.Arg{{Name: "NAME", Optional: true, Many: true, Help: "name of the drive, or DRIVE@SNAPSHOT"}},
			Help: "A drive's snapshots are deleted with it, but its forks stay. " +
				"Fails if the drive or a snapshot is mounted anywhere. With --force it is deleted anyway, and its mounts return errors.",
			Flags: []cli.Flag{
				in.DataFlag(), in.ServersFlag(), in.KeyFlag(), {
					Name: "force", To: cli.BoolVar(&deletion.force), NoEnv: true, Help: "delete the drive even if it is mounted",
				}, selector.Flag(&deletion.label, "drives"), timeout,
			},
		},
	}
}
