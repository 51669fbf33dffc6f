//go:build linux

// Package volumecmd has the commands for volumes and their templates.
package volumecmd

import (
	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/roles"
)

var volumeArg = cli.Arg{Name: "NAME", Help: "volume name"}

// Commands returns the commands of this group, with their flags bound to in.
func Commands(in *cli.Input) []*cli.Command {
	return append(volumeCommands(in), volumeTemplateCommands(in)...)
}

// volumeFlags returns a command's own flags and those that all volume commands have.
func volumeFlags(in *cli.Input, own ...cli.Flag) []cli.Flag {
	return append(own, cli.Flag{Name: "workspace", To: cli.StringVar(&in.Workspace), Value: "NAME", Default: "default", Help: "workspace of the volume"},
		in.DataFlag(), in.ServersFlag(), in.KeyFlag(), in.TimeoutFlag("the servers"))
}

func volumeCommands(in *cli.Input) []*cli.Command {
	o := new(volumeOptions)
	sizeFlag := cli.Flag{Name: "size", To: cli.SizeVar(&o.size), Value: "SIZE", NoEnv: true, Help: "capacity, from 8MiB to 8TiB"}
	readOnly := cli.Flag{Name: "read-only", To: cli.BoolVar(&o.readOnly), Help: "refuse writes"}
	steal := cli.Flag{Name: "steal", To: cli.BoolVar(&o.steal), NoEnv: true, Help: "fence the current holder, which loses its unflushed writes"}
	name := []cli.Arg{volumeArg}
	return append([]*cli.Command{
		{
			Name: "volume create", Run: o.runVolumeCreate, Args: name, Summary: "create a block volume",
			Help: "A volume is a replicated block device with one holder at a time. It takes space only for the blocks that are written.",
			Flags: volumeFlags(in, sizeFlag, cli.RegionFlag(&o.region),
				cli.Flag{
					Name: "template", To: cli.StringVar(&o.template), Value: "NAME[:VERSION]", NoEnv: true,
					Help: "start with the files of a volume template, and by default with its size",
				},
				cli.Flag{Name: "label", Short: "l", To: cli.PairsVar(&o.label, "NAME=VALUE"), Value: "NAME=VALUE", NoEnv: true, Help: "set a label (repeatable)"}),
			Examples: []cli.Example{{Line: "agentdrive volume create db --size 10GiB"}},
		},
		{Name: "volume list", Run: runVolumeList, Summary: "list volumes", Flags: volumeFlags(in)},
		{Name: "volume get", Run: runVolumeGet, Args: name, Summary: "show a volume's size, usage and holder", Flags: volumeFlags(in)},
		{
			Name: "volume resize", Run: o.runVolumeResize, Args: name, Summary: "grow a volume",
			Help: "If the volume is attached, waits until its device and ext4 filesystem have grown. " +
				"Otherwise the filesystem grows at the next attach. NBD clients see the new size when they reconnect.",
			Flags:    volumeFlags(in, sizeFlag),
			Examples: []cli.Example{{Line: "agentdrive volume resize db --size 20GiB"}},
		},
		{
			Name: "volume set", Run: o.runVolumeSet, Args: name, Summary: "set a volume's policy for cold blocks",
			Help: "Blocks are converted in the background once they are old enough, also while the volume is attached. " +
				"Settings that you omit are unchanged. The chunk servers reach S3 with their own AWS environment variables.",
			Flags: volumeFlags(in, o.Flags()...),
			Examples: []cli.Example{
				{Line: "agentdrive volume set db --erasure 4+2 --cold-after 1h", Does: "store 1.5 bytes per byte instead of 3"},
				{Line: "agentdrive volume set db --tier s3://archive/volumes --tier-after 30d"},
			},
		},
		{
			Name: "volume delete", Run: o.runVolumeDelete, Args: name, Summary: "delete a volume and its data",
			Help:  "Its snapshots are deleted too, but not its forks. NAME@SNAPSHOT deletes one snapshot.",
			Flags: volumeFlags(in, cli.Flag{Name: "force", To: cli.BoolVar(&o.force), NoEnv: true, Help: "delete it even if it is attached"}),
		},
		{
			Name: "volume attach", Run: o.runVolumeAttach, Summary: "mount a volume, or attach it as a block device",
			Help: `Mounts the volume on DIR, and creates an ext4 filesystem on first use. With --raw, prints the
path of a loop device instead. Requires root.

A volume that has been attached with --raw for writing can no longer be mounted in a sandbox.`,
			Args:  []cli.Arg{volumeArg, {Name: "DIR", Optional: true, Help: "empty or new directory"}},
			Flags: volumeFlags(in, cli.Flag{Name: "raw", To: cli.BoolVar(&o.raw), NoEnv: true, Help: "attach as a block device and print its path"}, readOnly, steal),
			Examples: []cli.Example{
				{Line: "agentdrive volume attach db /mnt/db"},
				{Line: "agentdrive volume attach db /mnt/db --steal", Does: "take it over from a host that has failed"},
			},
		},
		{
			Name: "volume detach", Run: o.runVolumeDetach, Args: name, Summary: "flush, unmount and release a volume",
			Help:  "If the volume's daemon has died or was fenced, cleans up and exits with an error: writes since the last flush may be lost.",
			Flags: volumeFlags(in, cli.Flag{Name: "force", To: cli.BoolVar(&o.force), NoEnv: true, Help: "detach even if the volume is in use or cannot be flushed"}),
		},
		{
			Name: "volume discard-log", Run: o.runVolumeDiscardLog, Args: name, Summary: "give up a write log that cannot be recovered",
			Help: `A volume whose holder has crashed can be attached once the cluster has replayed its write log. If that
log is lost or damaged, this command replays it as far as possible and gives up the rest, usually less than a
second of writes. They had been flushed, so filesystems and databases on the volume may be damaged.`,
			Flags: volumeFlags(in, cli.Flag{Name: "force", To: cli.BoolVar(&o.force), NoEnv: true, Help: "also if a chunk server of the log does not answer"}),
		},
		{
			Name: "volume serve", Run: o.runVolumeServe, Args: name, Daemon: true, Summary: "serve a volume to a virtual machine over NBD",
			Help: `Prints the NBD URI, then serves until SIGTERM, Ctrl-C or "agentdrive volume detach". Only the
current user can connect to the socket.

A volume that has been served for writing can no longer be mounted in a sandbox.`,
			Flags: volumeFlags(in, cli.Flag{
				Name: "nbd", To: cli.StringVar(&o.nbd), Value: "unix:PATH", NoEnv: true, Help: "socket to listen on",
			}, readOnly, steal, in.LogLevelFlag()),
			Examples: []cli.Example{{Line: "agentdrive volume serve disk --nbd unix:/run/disk.sock"}},
		},
		{
			Name: roles.VolumeDaemon, Run: o.runVolumeDaemon, Hidden: true, Daemon: true, Summary: "serve one attached volume",
			Args: []cli.Arg{{Name: "REQUEST", Help: "the attach request as JSON"}},
			Flags: []cli.Flag{in.DataFlag(), in.ServersFlag(), in.KeyFlag(), in.LogLevelFlag(), in.ReadyFlag(),
				{Name: "keyless", To: cli.BoolVar(&o.keyless), NoEnv: true, Help: "use the volume's own token instead of the cluster key"}},
		},
		{
			Name: roles.VolumeShutDown, Run: runVolumeShutDown, Hidden: true, Summary: "make a fenced volume return errors",
			Args: []cli.Arg{{Name: "DEVICE", Help: "its loop device"}, {Name: "DIR", Help: "its mount point, or an empty string"}},
		},
	}, o.snapshotCommands(in)...)
}

func (o *volumeOptions) snapshotCommands(in *cli.Input) []*cli.Command {
	name := []cli.Arg{volumeArg}
	return []*cli.Command{
		{
			Name: "volume snapshot", Run: runVolumeSnapshot, Summary: "record the state of a volume",
			Help: "A mounted filesystem is frozen for the moment, on whichever host it is. " +
				"The snapshot of a raw or NBD device is as after a power cut. The output says which kind was taken.",
			Args: []cli.Arg{volumeArg, {Name: "SNAPSHOT", Help: "name of the new snapshot"}}, Flags: volumeFlags(in),
			Examples: []cli.Example{{Line: "agentdrive volume snapshot db before-upgrade"}},
		},
		{Name: "volume snapshots", Run: runVolumeSnapshots, Args: name, Summary: "list a volume's snapshots", Flags: volumeFlags(in)},
		{
			Name: "volume fork", Run: o.runVolumeFork, Summary: "create a volume that shares another's blocks",
			Args:     []cli.Arg{volumeArg, {Name: "NEW", Help: "name of the new volume"}},
			Flags:    volumeFlags(in, cli.Flag{Name: "at", To: cli.StringVar(&o.at), Given: &o.atGiven, Value: "SNAPSHOT", NoEnv: true, Help: "start from a snapshot"}),
			Examples: []cli.Example{{Line: "agentdrive volume fork db trial --at before-upgrade"}},
		},
		{
			Name: "volume rollback", Run: o.runVolumeRollback, Args: name, Summary: "return a detached volume to a snapshot",
			Help:     "The volume keeps its size and all its snapshots. If the command is interrupted, repeat it.",
			Flags:    volumeFlags(in, cli.Flag{Name: "at", To: cli.StringVar(&o.at), Given: &o.atGiven, Value: "SNAPSHOT", NoEnv: true, Help: "snapshot to return to"}),
			Examples: []cli.Example{{Line: "agentdrive volume rollback db --at before-upgrade"}},
		},
	}
}
