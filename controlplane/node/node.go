// Package node is the vocabulary between the control plane and the agent of a
// host: what a sandbox shall be, what it is, and what the agent does for it.
// Implementations are in the packages below; everything here is safe for
// concurrent use.
//
// This package is not a supported API.
package node

import (
	"context"
	"net"
	"net/http"
	"time"

	"agentdrive/metaserver/meta"
)

// Spec is what a sandbox shall be. It does not change during its life.
type Spec struct {
	// ID is unique for ever, also when a name is used again: lower-case
	// letters, digits and "-", at most 40.
	ID        string
	Workspace string
	Name      string // unique in its workspace; the host name inside
	Region    string // "" is the default region
	Image     string // reference, such as blaxel/base-image:latest
	MemoryMiB int    // limit; half of it may be files. CPU share follows from it
	Env       []Env  // of every process inside
	// Labels identify the workload to drives' permissions.
	Labels map[string]string
	// Replaces is the ID of a suspended sandbox whose place this one takes: it
	// gets its drives. "": none.
	Replaces string
	// Mounts are paths at which drives will be mounted once it runs: see Work. The
	// agent adds those that it will restore.
	Mounts []string
	// Volumes are mounted before the image's command starts. If one fails, the
	// agent lists the sandbox as Failed, and Start restarts it.
	Volumes []VolumeMount
	Overlay *Overlay `json:"-"` // may be nil; only an OverlayAgent accepts it
	Holder  string   // names the workload to its volumes, such as "sandbox:web"
	// Isolation asks for at least this; "" takes the strongest the host has.
	Isolation Isolation
	// NetAdmin lets the sandbox's root administer its own network: packet filter,
	// routes, raw sockets. It reaches no more addresses by that.
	NetAdmin bool
	Tun      bool // it has /dev/net/tun, which is of use with NetAdmin
	// StdioMCP means that the image's command is an MCP server that speaks stdio. It
	// is served over HTTP on $PORT.
	StdioMCP bool
	// Egress is in force before the first process starts; nil: no rules. It has secrets.
	Egress *Egress `json:"-"`
	// Grace is the time between SIGTERM and SIGKILL when something other than the control
	// plane ends the workload, such as the eviction of its pod.
	Grace time.Duration `json:",omitempty"`
	// From, unless nil, is the state with which it starts. Only a Saver accepts it.
	From *Origin `json:"-"`
}

// Where programs in a sandbox find the platform. The server in the sandbox listens
// there and passes connections on to sockets, which are all that a sandbox sees of
// its host: so there is no way for packets.
const (
	InsideAPI     = "127.0.0.74:7400"
	InsideGateway = "127.0.0.74:7401"
	// InsideDir has the sockets, APISocket and GatewaySocket, and what else the host
	// shows to every sandbox. It cannot be changed there.
	InsideDir     = "/run/agentdrive/platform"
	APISocket     = "api.sock"
	GatewaySocket = "gateway.sock"
	// CurrentProgram, in InsideDir, is the host's program. It or its guest is the first process of sandboxes that start now.
	CurrentProgram = "agentdrive"
	// PythonDir, in InsideDir, is for PYTHONPATH.
	PythonDir = "python"
)

// Env is an environment variable.
type Env struct{ Name, Value string }

// Isolation names what separates a sandbox from its host.
type Isolation string

// The kinds of isolation, weakest first. What a host cannot give is refused,
// never weakened silently.
const (
	IsolationContainer Isolation = "container" // user, mount, pid, net namespaces; seccomp; cgroup
	IsolationGVisor    Isolation = "gvisor"    // a kernel of its own in user space
	IsolationVM        Isolation = "vm"        // a virtual machine
)

// Phase is where a sandbox is in its life.
type Phase string

// The phases.
const (
	Starting Phase = "starting"
	Running  Phase = "running"
	Failed   Phase = "failed" // ended by itself, or never started; State.Reason says why
)

// State is what a sandbox is.
type State struct {
	ID        string
	Phase     Phase
	Reason    string // for people, when failed
	PID       int    // of its first process, seen from the host; 0: none
	Isolation Isolation
	// Weaker lists limits and features that this host cannot give, each for
	// people: "memory limit not enforced: no cgroup controller".
	Weaker  []string
	Started time.Time
	// OOMKills counts its processes that the kernel has killed for lack of memory. Only List sets it, if the runtime knows.
	OOMKills int `json:",omitempty"`
}

// Runtime runs sandboxes on this host.
//
// Who mounts into a running sandbox may rely on this: State.PID is in its mount
// and user namespaces (/proc/PID/ns/mnt and user) as long as it runs, is root
// there, and /proc/PID/root is its root. Nothing propagates between the mounts
// of the host and those of a sandbox, and no mount of a sandbox is seen on the
// host: mounts are moved in through the namespace. Paths are the sandbox's to
// change, so they are resolved inside its root (openat2, RESOLVE_IN_ROOT). Its
// ids are not the host's (see IDsFrom): mounts are id-mapped with
// its user namespace, and mount points are made as its root. All its mounts go
// with its last process. Under gVisor, State.PID is the file server, for which the
// same holds. A virtual machine mounts its drives itself.
type Runtime interface {
	// Start makes a sandbox run and returns when its API answers. A second
	// Start of the same ID returns the state of the first.
	// errs.NotExist: no such image. errs.Unsupported: isolation not available.
	// errs.Invalid: image and environment do not work together.
	Start(ctx context.Context, s Spec) (State, error)
	// Delete ends a sandbox and erases all its data. An unknown one is no error.
	Delete(ctx context.Context, id string) error
	// List describes all sandboxes of this host, also those started by an
	// earlier process of the agent.
	List(ctx context.Context) ([]State, error)
	// Dial connects to the sandbox's API (package guest). errs.NotExist,
	// errs.Unavailable.
	Dial(ctx context.Context, id string) (net.Conn, error)
}

// Finder is implemented by a Runtime that can describe one sandbox without listing all.
type Finder interface {
	// Find returns errs.NotExist for an unknown sandbox.
	Find(id string) (State, error)
}

// DriveMount is a drive in a sandbox.
type DriveMount struct {
	Drive     string // name
	DrivePath string // subtree, absolute; "/" is the whole drive
	MountPath string // in the sandbox, absolute, clean
	Mode      meta.MountMode
	// UID and GID own, inside the sandbox, what belongs to root on the drive;
	// nil: 0.
	UID, GID *uint32
	ACL      bool `json:",omitempty"` // enables POSIX ACLs
	// The changes of other mounts raise inotify events where that is possible. With Inotify, the mount fails
	// where it is not. NoInotify turns the events off.
	Inotify, NoInotify bool `json:",omitempty"`
}

// Drives mounts drives into running sandboxes.
type Drives interface {
	// Mount returns when the drive is usable at its path. The same mount again
	// is no error; another one at that path is errs.Exist; what permissions
	// forbid is errs.Access.
	Mount(ctx context.Context, sandbox string, m DriveMount) error
	// Unmount publishes what was written and takes the mount away, also while
	// files are open. errs.NotExist.
	Unmount(ctx context.Context, sandbox, mountPath string) error
	// Mounts lists what is mounted, by path.
	Mounts(ctx context.Context, sandbox string) ([]DriveMount, error)
	// Release flushes and takes away all mounts of a sandbox.
	Release(ctx context.Context, sandbox string) error
	// Suspend is Release for a sandbox that will be started again: then its
	// mounts are made anew.
	Suspend(ctx context.Context, sandbox string) error
}

// Grant is what a sandbox may do with a drive, as its permissions say.
type Grant struct {
	Drive string
	Path  string // the subtree within which it may mount
	Mode  meta.MountMode
	Token string // capability for the servers of the drive
}

// Granter decides who may use a drive; the control plane is one.
type Granter interface {
	// Grant returns errs.NotExist for an unknown drive and errs.Access, naming
	// the permission, for one that the workload may not use. The labels are
	// those of Spec and the sandbox's name and workspace.
	Grant(ctx context.Context, s Spec, m DriveMount) (Grant, error)
}

// Agent is the agent of a host as the control plane uses it.
type Agent interface {
	// Start, Delete and List are those of Runtime; Delete releases drives first.
	// Start starts a sandbox again that has ended, and mounts the drives that it
	// had.
	Start(ctx context.Context, s Spec) (State, error)
	Delete(ctx context.Context, id string) error
	// Suspend ends a sandbox as Delete does, but remembers its drives: a Start
	// of the same ID, or of one that replaces it, brings them back.
	Suspend(ctx context.Context, id string) error
	List(ctx context.Context) ([]State, error)
	// Health asks the server in a sandbox. errs.NotExist and errs.Unavailable: it
	// does not run.
	Health(ctx context.Context, id string) (Health, error)
	// ServeSandbox answers a request to a sandbox's API, whose path is what
	// follows the sandbox's base URL: /drives/mount by the host, the rest by
	// package guest. Connections may be upgraded.
	ServeSandbox(id string, w http.ResponseWriter, r *http.Request)
	// Images lists what sandboxes can be made of.
	Images(ctx context.Context) ([]Image, error)
}

// Health is the part of /health of a sandbox that its host reads.
type Health struct {
	// Processes with keepAlive that run now: the sandbox must not be paused.
	Processes int `json:"keepAliveProcesses"`
	// Until is when such a process last ran; zero: there was none.
	Until time.Time `json:"keptUntil"`
	// DriveUID and DriveGID are DriveMount.UID and GID where a mount names none.
	DriveUID *uint32 `json:"driveUid,omitempty"`
	DriveGID *uint32 `json:"driveGid,omitempty"`
	// DriveACL, DriveInotify and DriveNoInotify turn those options on for the sandbox's mounts.
	DriveACL       bool `json:"driveAcl,omitempty"`
	DriveInotify   bool `json:"driveInotify,omitempty"`
	DriveNoInotify bool `json:"driveNoInotify,omitempty"`
}

// Image is a root filesystem from which sandboxes start.
type Image struct {
	Reference string // name:tag
	Digest    string
	Size      int64 // bytes on disk
	Created   time.Time
	Env       []Env
	Command   []string // started beside the API, in WorkingDir; may be empty
	// WorkingDir is where relative paths of the API begin; "" is /.
	WorkingDir string
	// User runs Command, and processes where the environment asks for it (package
	// guest); "" is root of the sandbox.
	User string
}
