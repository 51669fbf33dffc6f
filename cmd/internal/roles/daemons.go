package roles

import (
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"agentdrive/cmd/internal/cluster"
	"agentdrive/fuseclient/mountd"
	"agentdrive/fuseclient/mounter"
	"agentdrive/internal/daemon/background"
	"agentdrive/volumes"
	"agentdrive/volumes/attach"
)

// Mounter is the way to the mount daemon of d, which is started when a sandbox
// needs it.
func Mounter(d cluster.Dir, servers []string) *mounter.Client {
	return MounterWithKey(d, servers, d.KeyFile())
}

// MounterWithKey is Mounter for a data directory that does not hold the cluster key.
func MounterWithKey(d cluster.Dir, servers []string, keyFile string) *mounter.Client {
	return &mounter.Client{Dir: d.Mounter(), Daemon: background.Spec{
		Args: []string{
			"mounter", "--data", string(d), "--servers", strings.Join(servers, ","), "--key", keyFile, "--json=false",
			"--ready-fd", strconv.Itoa(background.ReadyFD),
		},
		Log: d.LogOf("mounter"),
	}}
}

// withMemory sets the budget of the daemon that c starts, unless bytes is 0.
func withMemory(c *mounter.Client, bytes int) *mounter.Client {
	if bytes != 0 {
		c.Daemon.Args = append(c.Daemon.Args, "--mount-memory", strconv.Itoa(bytes))
	}
	return c
}

// MountHelper is the command of the process that the mount daemon sends into drives
// which it serves itself.
const MountHelper = "mount-helper"

// VolumeDaemon is the command that serves one attached volume.
const VolumeDaemon = "volume-daemon"

// VolumeShutDown is the command that calls attach.ShutDown.
const VolumeShutDown = "volume-shutdown"

// VolumeHost returns the volumes that are attached through the data directory d.
// Its daemons reach the cluster with servers and keyFile.
func VolumeHost(d cluster.Dir, c *volumes.Catalog, servers []string, keyFile string) (*attach.Host, error) {
	dir, err := mountd.Canonical(filepath.Join(string(d), "volumes"))
	if err != nil {
		return nil, err
	}
	keyFile, err = filepath.Abs(keyFile)
	args := []string{
		VolumeDaemon, "--data", string(d), "--servers", strings.Join(servers, ","), "--json=false",
		"--ready-fd", strconv.Itoa(background.ReadyFD),
	}
	return &attach.Host{
		Dir: dir, Catalog: c, KeylessArgs: slices.Concat(args, []string{"--keyless"}), ShutDownArgs: []string{VolumeShutDown},
		Daemon: background.Spec{Args: slices.Concat(args, []string{"--key", keyFile}), Log: d.LogOf("volumes")},
	}, err
}

// TemplateScratch is where volume templates are unpacked.
func TemplateScratch(d cluster.Dir) string { return filepath.Join(string(d), "volumes", "scratch") }
