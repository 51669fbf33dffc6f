//go:build linux

package cli

import (
	"agentdrive/cmd/internal/roles"
)

var volumeArg = Arg{Name: "NAME", Help: "volume name"}

// volumeFlags returns a command's own flags and those that all volume commands have.
func (in *Input) volumeFlags(own ...Flag) []Flag {
	return append(own, Flag{Name: "workspace", To: stringVar(&in.workspace), Value: "NAME", Default: "default", Help: "workspace of the volume"},
		in.dataFlag(), in.serversFlag(), in.keyFlag(), in.timeoutFlag("the servers"))
}

func volumeCommands(in *Input) []*Command {
	o := new(volumeOptions)
	sizeFlag := Flag{Name: "size", To: sizeVar(&o.size), Value: "SIZE", NoEnv: true, Help: "capacity, from 8MiB to 8TiB"}
	readOnly := Flag{Name: "read-only", To: boolVar(&o.readOnly), Help: "refuse writes"}
	steal := Flag{Name: "steal", To: boolVar(&o.steal), NoEnv: true, Help: "fence the current holder, which loses its unflushed writes"}
	name := []Arg{volumeArg}
	return append([]*Command{
		{
			Name: "volume create", Run: o.runVolumeCreate, Args: name, Summary: "create a block volume",
			Help: "A volume is a replicated block device with one holder at a time. It takes space only for the blocks that are written.",
			Flags: in.volumeFlags(sizeFlag, regionFlag(&o.region),
				Flag{
					Name: "template", To: stringVar(&o.template), Value: "NAME[:VERSION]", NoEnv: true,
					Help: "start with the files of a volume template, and by default with its size",
				},
				Flag{Name: "label", Short: "l", To: pairsVar(&o.label, "NAME=VALUE"), Value: "NAME=VALUE", NoEnv: true, Help: "set a label (repeatable)"}),
			Examples: []Example{{Line: "agentdrive volume create db --size 10GiB"}},
		},
		{Name: "volume list", Run: runVolumeList, Summary: "list volumes", Flags: in.volumeFlags()},
		{Name: "volume get", Run: runVolumeGet, Args: name, Summary: "show a volume's size, usage and holder", Flags: in.volumeFlags()},
		{
			Name: "volume resize", Run: o.runVolumeResize, Args: name, Summary: "grow a volume",
			Help: "If the volume is attached, waits until its device and ext4 filesystem have grown. " +
				"Otherwise the filesystem grows at the next attach. NBD clients see the new size when they reconnect.",
			Flags:    in.volumeFlags(sizeFlag),
			Examples: []Example{{Line: "agentdrive volume resize db --size 20GiB"}},
		},
		{
			Name: "volume set", Run: o.runVolumeSet, Args: name, Summary: "set a volume's policy for cold blocks",
			Help: "Blocks are converted in the background once they are old enough, also while the volume is attached. " +
				"Settings that you omit are unchanged. The chunk servers reach S3 with their own AWS environment variables.",
			Flags: in.volumeFlags(o.tierFlags()...),
			Examples: []Example{
				{"agentdrive volume set db --erasure 4+2 --cold-after 1h", "store 1.5 bytes per byte instead of 3"},
				{Line: "agentdrive volume set db --tier s3://archive/volumes --tier-after 30d"},
			},
		},
		{
			Name: "volume delete", Run: o.runVolumeDelete, Args: name, Summary: "delete a volume and its data",
			Help:  "Its snapshots are deleted too, but not its forks. NAME@SNAPSHOT deletes one snapshot.",
			Flags: in.volumeFlags(Flag{Name: "force", To: boolVar(&o.force), NoEnv: true, Help: "delete it even if it is attached"}),
		},
		{
			Name: "volume attach", Run: o.runVolumeAttach, Summary: "mount a volume, or attach it as a block device",
			Help: `Mounts the volume on DIR, and creates an ext4 filesystem on first use. With --raw, prints the
path of a loop device instead. Requires root.

A volume that has been attached with --raw for writing can no longer be mounted in a sandbox.`,
			Args:  []Arg{volumeArg, {Name: "DIR", Optional: true, Help: "empty or new directory"}},
			Flags: in.volumeFlags(Flag{Name: "raw", To: boolVar(&o.raw), NoEnv: true, Help: "attach as a block device and print its path"}, readOnly, steal),
			Examples: []Example{
				{Line: "agentdrive volume attach db /mnt/db"},
				{"agentdrive volume attach db /mnt/db --steal", "take it over from a host that has failed"},
			},
		},
		{
			Name: "volume detach", Run: o.runVolumeDetach, Args: name, Summary: "flush, unmount and release a volume",
			Help:  "If the volume's daemon has died or was fenced, cleans up and exits with an error: writes since the last flush may be lost.",
			Flags: in.volumeFlags(Flag{Name: "force", To: boolVar(&o.force), NoEnv: true, Help: "detach even if the volume is in use or cannot be flushed"}),
		},
		{
			Name: "volume discard-log", Run: o.runVolumeDiscardLog, Args: name, Summary: "give up a write log that cannot be recovered",
			Help: `A volume whose holder has crashed can be attached once the cluster has replayed its write log. If that
log is lost or damaged, this command replays it as far as possible and gives up the rest, usually less than a
second of writes. They had been flushed, so filesystems and databases on the volume may be damaged.`,
			Flags: in.volumeFlags(Flag{Name: "force", To: boolVar(&o.force), NoEnv: true, Help: "also if a chunk server of the log does not answer"}),
		},
		{
			Name: "volume serve", Run: o.runVolumeServe, Args: name, Daemon: true, Summary: "serve a volume to a virtual machine over NBD",
			Help: `Prints the NBD URI, then serves until SIGTERM, Ctrl-C or "agentdrive volume detach". Only the
current user can connect to the socket.

A volume that has been served for writing can no longer be mounted in a sandbox.`,
			Flags: in.volumeFlags(Flag{
				Name: "nbd", To: stringVar(&o.nbd), Value: "unix:PATH", NoEnv: true, Help: "socket to listen on",
			}, readOnly, steal, in.logLevelFlag()),
			Examples: []Example{{Line: "agentdrive volume serve disk --nbd unix:/run/disk.sock"}},
		},
		{
			Name: roles.VolumeDaemon, Run: o.runVolumeDaemon, Hidden: true, Daemon: true, Summary: "serve one attached volume",
			Args: []Arg{{Name: "REQUEST", Help: "the attach request as JSON"}},
			Flags: []Flag{in.dataFlag(), in.serversFlag(), in.keyFlag(), in.logLevelFlag(), in.readyFlag(),
				{Name: "keyless", To: boolVar(&o.keyless), NoEnv: true, Help: "use the volume's own token instead of the cluster key"}},
		},
		{
			Name: roles.VolumeShutDown, Run: runVolumeShutDown, Hidden: true, Summary: "make a fenced volume return errors",
			Args: []Arg{{Name: "DEVICE", Help: "its loop device"}, {Name: "DIR", Help: "its mount point, or an empty string"}},
		},
	}, o.snapshotCommands(in)...)
}

func (o *volumeOptions) snapshotCommands(in *Input) []*Command {
	name := []Arg{volumeArg}
	return []*Command{
		{
			Name: "volume snapshot", Run: runVolumeSnapshot, Summary: "record the state of a volume",
			Help: "A mounted filesystem is frozen for the moment, on whichever host it is. " +
				"The snapshot of a raw or NBD device is as after a power cut. The output says which kind was taken.",
			Args: []Arg{volumeArg, {Name: "SNAPSHOT", Help: "name of the new snapshot"}}, Flags: in.volumeFlags(),
			Examples: []Example{{Line: "agentdrive volume snapshot db before-upgrade"}},
		},
		{Name: "volume snapshots", Run: runVolumeSnapshots, Args: name, Summary: "list a volume's snapshots", Flags: in.volumeFlags()},
		{
			Name: "volume fork", Run: o.runVolumeFork, Summary: "create a volume that shares another's blocks",
			Args:     []Arg{volumeArg, {Name: "NEW", Help: "name of the new volume"}},
			Flags:    in.volumeFlags(Flag{Name: "at", To: stringVar(&o.at), Given: &o.atGiven, Value: "SNAPSHOT", NoEnv: true, Help: "start from a snapshot"}),
			Examples: []Example{{Line: "agentdrive volume fork db trial --at before-upgrade"}},
		},
		{
			Name: "volume rollback", Run: o.runVolumeRollback, Args: name, Summary: "return a detached volume to a snapshot",
			Help:     "The volume keeps its size and all its snapshots. If the command is interrupted, repeat it.",
			Flags:    in.volumeFlags(Flag{Name: "at", To: stringVar(&o.at), Given: &o.atGiven, Value: "SNAPSHOT", NoEnv: true, Help: "snapshot to return to"}),
			Examples: []Example{{Line: "agentdrive volume rollback db --at before-upgrade"}},
		},
	}
}
