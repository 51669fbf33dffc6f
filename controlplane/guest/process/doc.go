// Package process runs the commands of a sandbox.
//
// A Process is one command line in a process group of its own. Its shell may
// end before what it started in the background; then the process counts as
// ended, its output is still collected, and Stop and Kill still reach the group.
//
// Lock order: Manager.changing, Manager.mu, Process.mu, Log.mu. Only the first is held while the kernel
// starts or ends anything.
//
// This package is not a supported API.
package process

import (
	"time"
)

// Status is the state of a process, in the words of the wire protocol.
type Status string

// The states. All but Running are final.
const (
	Running   Status = "running"
	Completed Status = "completed" // exit code 0
	Failed    Status = "failed"    // another exit code, or a signal that nobody here sent
	Stopped   Status = "stopped"   // asked to end by Stop
	Killed    Status = "killed"    // ended by Kill or by its timeout
)

// Spec says what to run.
type Spec struct {
	Name        string            // unique among running processes; made up when empty
	Command     string            // given to the shell
	Args        []string          `json:",omitempty"` // the words of Command, which run directly if there is no shell
	Dir         string            // absolute working directory
	Env         map[string]string // over the environment of this program
	User        *User             // nil is that of this program
	Timeout     time.Duration     // the group is killed after this; 0 is never
	KeepAlive   bool              // the sandbox must not be paused while it runs
	Restart     bool              // start again when it fails
	MaxRestarts int               // negative: without limit
	Stdin       bool              // keep a pipe for WriteStdin; otherwise the input is empty
	// OnOutput, if set, receives all output, from one goroutine per stream. The
	// process blocks while it does. It must not keep data.
	OnOutput func(s Stream, data []byte) `json:"-"`
}

// Info is the state of a process at one moment.
type Info struct {
	Spec
	Pid       int // of the shell that was started last
	Status    Status
	ExitCode  int // 128 + signal for one that a signal ended
	Restarts  int
	TimedOut  bool // killed because Timeout was over
	StartedAt time.Time
	EndedAt   time.Time // zero while it runs
	// OutOfMemory means that it failed after the kernel had killed a process of the sandbox for lack of memory.
	OutOfMemory bool `json:",omitempty"`
}
