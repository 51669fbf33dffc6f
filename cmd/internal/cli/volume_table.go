package cli

import (
	"agentdrive/cmd/internal/roles"
)

var volumeArg = Arg{Name: "NAME", Help: "volume name"}

// volumeFlags returns a command's own flags and those that all volume commands have.
func volumeFlags(own ...Flag) []Flag {
	return append(own, Flag{Name: "workspace", Type: Text, Value: "NAME", Default: "default", Help: "workspace of the volume"},
		dataFlag, serversFlag, keyFlag, timeoutFlag("the servers"))
}

func volumeCommands() []*Command {
	sizeFlag := Flag{Name: "size", Type: Size, Value: "SIZE", NoEnv: true, Help: "capacity, from 8MiB to 8TiB"}
	readOnly := Flag{Name: "read-only", Help: "refuse writes"}
	steal := Flag{Name: "steal", NoEnv: true, Help: "fence the current holder, which loses its unflushed writes"}
	name := []Arg{volumeArg}
	return []*Command{
		{
			Name: "volume create", Run: runVolumeCreate, Args: name, Summary: "create a block volume",
			Help: "A volume is a replicated block device with one holder at a time. It takes space only for the blocks that are written.",
			Flags: volumeFlags(sizeFlag, regionFlag,
				Flag{
					Name: "template", Type: Text, Value: "NAME[:VERSION]", NoEnv: true,
					Help: "start with the files of a volume template, and by default with its size",
				},
				Flag{Name: "label", Short: "l", Type: Pairs, Value: "NAME=VALUE", NoEnv: true, Help: "set a label (repeatable)"}),
			Examples: []Example{{Line: "agentdrive volume create db --size 10GiB"}},
		},
		{Name: "volume list", Run: runVolumeList, Summary: "list volumes", Flags: volumeFlags()},
		{Name: "volume get", Run: runVolumeGet, Args: name, Summary: "show a volume's size, usage and holder", Flags: volumeFlags()},
		{
			Name: "volume resize", Run: runVolumeResize, Args: name, Summary: "grow a volume",
			Help: "If the volume is attached, waits until its device and ext4 filesystem have grown. " +
				"Otherwise the filesystem grows at the next attach. NBD clients see the new size when they reconnect.",
			Flags:    volumeFlags(sizeFlag),
			Examples: []Example{{Line: "agentdrive volume resize db --size 20GiB"}},
		},
		{
			Name: "volume delete", Run: runVolumeDelete, Args: name, Summary: "delete a volume and its data",
			Flags: volumeFlags(Flag{Name: "force", NoEnv: true, Help: "delete it even if it is attached"}),
		},
		{
			Name: "volume attach", Run: runVolumeAttach, Summary: "mount a volume, or attach it as a block device",
			Help: `Mounts the volume on DIR, and creates an ext4 filesystem on first use. With --raw, prints the
path of a loop device instead. Requires root.

A volume that has been attached with --raw for writing can no longer be mounted in a sandbox.`,
			Args:  []Arg{volumeArg, {Name: "DIR", Optional: true, Help: "empty or new directory"}},
			Flags: volumeFlags(Flag{Name: "raw", NoEnv: true, Help: "attach as a block device and print its path"}, readOnly, steal),
			Examples: []Example{
				{Line: "agentdrive volume attach db /mnt/db"},
				{"agentdrive volume attach db /mnt/db --steal", "take it over from a host that has failed"},
			},
		},
		{
			Name: "volume detach", Run: runVolumeDetach, Args: name, Summary: "flush, unmount and release a volume",
			Help:  "If the volume's daemon has died or was fenced, cleans up and exits with an error: writes since the last flush may be lost.",
			Flags: volumeFlags(Flag{Name: "force", NoEnv: true, Help: "detach even if the volume is in use or cannot be flushed"}),
		},
		{
			Name: "volume serve", Run: runVolumeServe, Args: name, Daemon: true, Summary: "serve a volume to a virtual machine over NBD",
			Help: `Prints the NBD URI, then serves until SIGTERM, Ctrl-C or "agentdrive volume detach". Only the
current user can connect to the socket.

A volume that has been served for writing can no longer be mounted in a sandbox.`,
			Flags:    volumeFlags(Flag{Name: "nbd", Type: Text, Value: "unix:PATH", NoEnv: true, Help: "socket to listen on"}, readOnly, steal, logLevelFlag),
			Examples: []Example{{Line: "agentdrive volume serve disk --nbd unix:/run/disk.sock"}},
		},
		{
			Name: roles.VolumeDaemon, Run: runVolumeDaemon, Hidden: true, Daemon: true, Summary: "serve one attached volume",
			Args: []Arg{{Name: "REQUEST", Help: "the attach request as JSON"}},
			Flags: []Flag{dataFlag, serversFlag, keyFlag, logLevelFlag, readyFlag,
				{Name: "keyless", NoEnv: true, Help: "use the volume's own token instead of the cluster key"}},
		},
	}
}
