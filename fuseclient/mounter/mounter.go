// Package mounter is the one mount daemon of a host, and the way to it.
//
// The daemon holds the FUSE connections of all sandboxes, one session with the
// servers for each mount; the sessions share connections, the cluster map and
// the cache of blocks. It lives apart from whoever asks it to mount, so that
// their end ends no mount. It is started when first needed and found again
// through its directory:
//
//	lock    flock of the daemon, for its life; its file stays
//	start   flock of whoever starts one; its file stays
//	sock    control socket (package ctl)
//
// It keeps nothing on disk: what should be mounted is known to those who ask.
// If it dies, its keeper process starts another that takes the mounts over. Where
// that is impossible they stay in the sandboxes and answer ENOTCONN, so nothing
// is written to the folders beneath; a Mount at the same place then takes the
// place of the dead one, and nobody sees the folder in between.
package mounter

import "agentdrive/metaserver/meta"

// Mount is a drive in a sandbox.
type Mount struct {
	Sandbox string         `json:"sandbox"` // id
	At      string         `json:"at"`      // mount point as the sandbox sees it, absolute, clean
	Drive   string         `json:"drive"`
	Path    string         `json:"path"` // subtree; "/" is the whole drive
	Mode    meta.MountMode `json:"mode"`
	// UID and GID are shown as owners of what belongs to root on the drive.
	UID uint32 `json:"uid"`
	GID uint32 `json:"gid"`
}

// Request asks for a Mount.
type Request struct {
	Mount
	PID   int    `json:"pid"`   // the sandbox's first process
	Token string `json:"token"` // capability for the servers
	// Inside are paths below At at which drives will be mounted next. If this mount takes
	// the place of a dead one they answer with errors until then, as before.
	Inside []string `json:"inside,omitempty"`
}

// States of a mount.
const (
	Mounted  = "mounted"
	Waiting  = "waiting"  // servers are away, operations wait
	Detached = "detached" // taken away, and files are still open
)

// Status is a Mount as the daemon sees it.
type Status struct {
	Mount
	State      string `json:"state"`
	Why        string `json:"why,omitempty"` // reason for Waiting
	Daemon     int    `json:"daemon"`        // its process
	Session    uint64 `json:"session"`
	DirtyBytes int64  `json:"dirty_bytes"` // written, not yet published
}

// place names a sandbox, or a mount in it.
type place struct {
	Sandbox string `json:"sandbox"`
	PID     int    `json:"pid"`
	At      string `json:"at,omitempty"`
}

// stop ends the daemon.
type stop struct {
	Discard bool `json:"discard"` // what cannot be flushed
}
