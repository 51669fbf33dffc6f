// Package mounter is the mount daemon of a host and its client.
//
// The daemon serves the FUSE connections of all sandboxes, with one session for
// each mount. The sessions share connections, the cluster map and the block
// cache. The daemon is a separate process, so its mounts outlive the programs
// that asked for them. It is started when first needed, and found again through
// its directory:
//
//	lock       flock held by the running daemon; the file is never removed
//	start      flock held while a daemon is started; the file is never removed
//	sock       control socket (package ctl)
//	discarded  left by a stop that drops writes, until the next daemon starts
//
// The daemon does not record on disk what should be mounted; its callers know
// that. If it dies, its keeper process starts another, which takes the mounts
// over. Where that is impossible, the mounts stay in the sandboxes and answer
// ENOTCONN, so nothing is written to the folders underneath. A Mount at the same
// path then replaces the dead mount without exposing the folder.
//
// This package is not a supported API.
package mounter

import "agentdrive/metaserver/meta"

// Mount is a drive in a sandbox.
type Mount struct {
	Sandbox string         `json:"sandbox"` // id
	At      string         `json:"at"`      // mount point as the sandbox sees it, absolute, clean
	Drive   string         `json:"drive"`
	Path    string         `json:"path"` // subtree; "/" is the whole drive
	Mode    meta.MountMode `json:"mode"`
	// UID and GID are shown as the owner of files that root owns on the drive.
	UID uint32 `json:"uid"`
	GID uint32 `json:"gid"`
	ACL bool   `json:"acl,omitempty"` // enables POSIX ACLs
	// The changes of other mounts raise inotify events where that is possible. With Inotify, the mount fails
	// where it is not. NoInotify turns the events off.
	Inotify   bool `json:"inotify,omitempty"`
	NoInotify bool `json:"no_inotify,omitempty"`
	// Lower and NoXattrs are as in kernel.Config; see Client.MountLower.
	Lower    bool `json:"lower,omitempty"`
	NoXattrs bool `json:"no_xattrs,omitempty"`
	// OnHost is set by Client.MountOnHost.
	OnHost bool `json:"on_host,omitempty"`
}

// Request asks for a Mount.
type Request struct {
	Mount
	PID   int    `json:"pid"`   // the sandbox's first process
	Token string `json:"token"` // capability for the servers
	// Inside lists paths below At where drives will be mounted next. If this
	// mount replaces a dead one, those paths keep failing every call until
	// then.
	Inside []string `json:"inside,omitempty"`
	// Workspace is that of the sandbox. Only mounts of one workspace share pages, and those without one share none.
	Workspace string `json:"workspace,omitempty"`
}

// States of a mount.
const (
	Mounted  = "mounted"
	Waiting  = "waiting"  // the servers are unreachable, and operations wait
	Detached = "detached" // unmounted, but files are still open
)

// Status is a Mount as the daemon sees it.
type Status struct {
	Mount
	State      string `json:"state"`
	Why        string `json:"why,omitempty"` // reason for Waiting
	Daemon     int    `json:"daemon"`        // its process
	Session    uint64 `json:"session"`
	DirtyBytes int64  `json:"dirty_bytes"` // written, not yet published
	// ReadOnly: the session cannot write. That of an imported drive cannot, whatever Mode is.
	ReadOnly bool `json:"read_only,omitempty"`
	// Over: the session has ended for good, for example because its token was revoked.
	Over bool `json:"over,omitempty"`
}

// mountRef names a sandbox, or a mount in it.
type mountRef struct {
	Sandbox string `json:"sandbox"`
	PID     int    `json:"pid"`
	At      string `json:"at,omitempty"`
	OnHost  bool   `json:"on_host,omitempty"` // in place of PID
}

// stopRequest asks the daemon to exit.
type stopRequest struct {
	Discard bool `json:"discard"` // drop the writes that cannot be flushed
}
