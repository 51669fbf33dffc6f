// Package vminit is the first process of a sandbox's virtual machine. It mounts the
// root, volumes and drives, and runs the sandbox server in namespaces of its own.
//
// A saved guest keeps its version of this program, so later hosts must speak this
// protocol. The host trusts none of its answers.
package vminit

import (
	"crypto/ed25519"
	"syscall"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/fuseclient/mounter"
	"agentdrive/internal/obs"
)

// Addresses on the link between a guest and its host.
const (
	API     = node.VMGuest + ":7402"
	Control = node.VMGuest + ":7403"
	Proxy   = node.VMHost + ":7404" // to the cluster's servers
)

// Paths in the initramfs.
const (
	Program    = node.InsideDir + "/" + node.CurrentProgram
	ModulesDir = "/modules" // loaded in the order of their names
)

// Command is the argument with which the program calls Run.
const Command = "vm-init"

// With the argument Probe after Command, the guest mounts its first disk as an image and
// any second one as a volume, prints ProbePassed and powers off.
const (
	Probe       = "probe"
	ProbePassed = "the probe has passed"
)

// Modules are the kernel modules that a guest needs.
var Modules = []string{"virtio_pci", "virtio_net", "virtio_blk", "erofs", "ext4", "overlay", "fuse", "tcp_diag"}

// Operations of the control port. Each takes a Request and returns a Reply.
const (
	OpPing    = "ping"
	OpBoot    = "boot"
	OpSignal  = "signal"
	OpGrow    = "grow"    // enlarge the filesystems of volumes
	OpClock   = "clock"   // correct the drift of the clock
	OpMetrics = "metrics" // of the mount daemon
	OpMount   = "mount"
	OpUnmount = "unmount"
	OpBlock   = "block"
	OpRelease = "release"
	OpFreeze  = "freeze" // stop the workload, quiesce its drives and flush its volumes
	OpAdopt   = "adopt"  // a frozen copy becomes the sandbox in Boot; its drives need OpMount
	OpDisown  = "disown" // OpAdopt for the same sandbox on another host; it leaves the volumes frozen
	OpTokens  = "tokens" // replace the tokens of a frozen guest's drives
	OpThaw    = "thaw"
	OpHalt    = "halt" // end the workload and flush everything
)

// Request has the arguments of all operations.
type Request struct {
	// Now and Seed are for OpBoot, OpAdopt, OpDisown and OpThaw, and Now for OpClock.
	Now    time.Time
	Seed   []byte
	Boot   Boot            `json:",omitzero"`
	Mount  mounter.Request `json:",omitzero"`
	Signal syscall.Signal  `json:",omitempty"`
	Force  bool            `json:",omitempty"` // OpFreeze gives up file locks
	Sizes  []int64         `json:",omitempty"` // OpGrow: the least size of each of Boot.Volumes
	Tokens []string        `json:",omitempty"` // OpTokens; OpThaw after a rotation of the cluster key
}

// Reply has the results of all operations.
type Reply struct {
	Processes int          `json:",omitempty"` // OpSignal
	Existed   bool         `json:",omitempty"` // OpMount
	Metrics   []obs.Sample `json:",omitempty"` // OpMetrics
}

// Boot describes the sandbox.
type Boot struct {
	Name      string
	MemoryMiB int
	Args, Env []string // of the sandbox server
	Work      node.Work
	Dir       string
	Files     map[string]string  // content by path relative to the root
	Volumes   []node.VolumeMount // the disks after the image, outer mounts first
	HasBase   bool               // the disk after the volumes is the base of the image
	Cluster   ed25519.PublicKey
}
