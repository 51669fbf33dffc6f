// Package mountd is everything about a mount that is not the filesystem: the
// daemon that serves it, the registry in which it is found again, and the
// ways to end it.
//
// # Registry
//
// In DATA/mounts, KEY being 16 hex digits of SHA-256 of the mount point:
//
//	KEY.json   Record: drive, path, mode, pid; written after the mount stands
//	KEY.lock   flock of the daemon, for its life; its file stays
//	KEY.start  flock of whoever decides about that directory; its file stays
//	KEY.sock   control socket (package ctl): status, flush, sync, stats, umount
//
// A Record whose lock is free was left by a daemon that died. After a lazy
// unmount the daemon lives on under the key KEY-PID until the last open file
// is closed, and the directory is free for a new mount.
//
// # Control operations
//
//	status         -> Status
//	flush          everything buffered is published
//	sync           everything published is durable
//	quiesce {force} no session, operations wait
//	resume         a new session
//	restart PATH   see daemon.Files.Restart
//	stats          -> list of Metric
//	umount {mode}  -> Outcome, sent when it is done
//
// umount modes: "" flushes and unmounts, errs.Busy when files are open;
// "lazy" flushes, detaches, and serves what is open until it is closed;
// "force" discards what is buffered and cuts the connection; "stop" flushes
// and unmounts, and cuts off whoever still has files open.
//
// # Failures
//
//	daemon killed          its keeper starts another, which takes over
//	both killed            the mount answers ENOTCONN; umount and mount clean
//	                       it up and say so
//	servers away           a flush waits until its context ends: errs.Timeout,
//	                       and the mount stays
//	unmounted by hand      the daemon notices, flushes, ends
//
// This package is not a supported API.
package mountd

import (
	"context"
	"io"
	"time"

	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/obs"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
)

// FSType is the type of our mounts in mountinfo.
const FSType = "fuse.agentdrive"

// Config says what to mount where.
type Config struct {
	Drive      string
	Path       string // subtree, absolute and clean; "/" is the drive's root
	Dir        string // mount point, absolute, free of symlinks
	Mode       meta.MountMode
	AllowOther bool   // other users may enter
	Strict     bool   // changes are durable before they are answered
	Actor      string // see fuseclient.Config
	Owner      string // the account, with its workspace and installation, in which Drive is a name; empty without an API key
	ACL        bool
	Inotify    bool     // raise events for changes by other mounts
	SessionDir string   // see fuseclient.SessionFiles
	Servers    []string // addresses of the metaservers
	Proxy      string   // address of a proxy, instead of Servers
	Token      string   // that allows the mount; else Key
	Key        *trust.Key
	CacheFile  string // of the block cache on disk
	CacheSize  int64  // see fuseclient.DiskCache
	MaxFiles   int    // see fuseclient.Config
	Log        io.Writer
	LogLevel   string       // debug, info, warn or error
	LogFormat  string       // text or json
	Metrics    string       // address for GET /metrics, "" = none
	Keeper     *keeper.Link // nil in the foreground
	Detached   bool         // the previous daemon was serving it after a lazy unmount
}

// Filesystem is a mounted, served filesystem. Safe for concurrent use.
type Filesystem interface {
	// Flush publishes everything buffered: an open elsewhere sees it.
	Flush(ctx context.Context) error
	// Sync makes everything durable that was written before the call.
	Sync(ctx context.Context) error
	// Quiesce flushes, ends the session and makes operations wait until Resume.
	// errs.Busy, unless force: locks or deleted open files would be lost.
	Quiesce(ctx context.Context, force bool) error
	// Resume ends Quiesce, and waits for a new session.
	Resume(ctx context.Context) error
	// Health describes the mount; it never waits for a server.
	Health() Health
	// Stats are the mount's metrics; it never waits for a server.
	Stats() []obs.Sample
	// Wait returns when the kernel has ended the connection and every request
	// was answered; an error if that was not an unmount.
	Wait() error
	// Close ends the connection, if it stands, and the session, and drops
	// what was not flushed. A second Close does nothing.
	Close() error
}

// ServeFunc mounts c.Dir with filesystem type FSType and source
// "agentdrive:DRIVE", and returns when it answers. The mount ends by
// umount(2), not by ctx.
type ServeFunc func(ctx context.Context, c Config) (Filesystem, error)

// States of a mount.
const (
	StateMounted  = "mounted"
	StateWaiting  = "waiting"  // servers are away, operations wait
	StateDetached = "detached" // unmounted lazily, files are still open
	StateDead     = "dead"     // its daemon has ended without unmounting
)

// Health is what a Filesystem says about itself.
type Health struct {
	Session    uint64 `json:"session"`
	State      string `json:"state"`         // StateMounted or StateWaiting
	Why        string `json:"why,omitempty"` // reason for StateWaiting, or else Lost, or else which inotify events are missing
	DirtyBytes int64  `json:"dirty_bytes"`   // written, not yet published
	DirtyFiles int64  `json:"dirty_files"`
	Lost       string `json:"lost,omitempty"` // describes acknowledged changes that were never stored
	// Ended: the servers refuse the session for good, and Why says why.
	Ended bool `json:"ended,omitempty"`
	// ReadOnly: the session cannot write. That of an imported drive cannot, whatever mode was asked for.
	ReadOnly bool `json:"read_only,omitempty"`
}

// Record is the registry's entry of a mount.
type Record struct {
	Version    int            `json:"version"`
	Drive      string         `json:"drive"`
	Path       string         `json:"path"`
	Dir        string         `json:"dir"`
	Mode       meta.MountMode `json:"mode"`
	AllowOther bool           `json:"allow_other"`
	Strict     bool           `json:"strict,omitempty"`
	Actor      string         `json:"actor,omitempty"`
	Owner      string         `json:"owner,omitempty"`
	ACL        bool           `json:"acl,omitempty"`
	Inotify    bool           `json:"inotify,omitempty"`
	Pid        int            `json:"pid"`
	Started    time.Time      `json:"started"`
	Detached   bool           `json:"detached,omitempty"`
}

// Status is a Record with what its daemon says now.
type Status struct {
	Record
	Health
}

// ActualMode is the mode that the mount has. Mode is the mode that was asked for.
func (s *Status) ActualMode() meta.MountMode {
	if s.ReadOnly {
		return meta.ReadOnly
	}
	return s.Mode
}

// Mode names the way to unmount.
type Mode string

// The modes; see the package comment.
const (
	Plain Mode = ""
	Lazy  Mode = "lazy"
	Force Mode = "force"
	Stop  Mode = "stop"
)

// Outcome tells what an unmount did.
type Outcome struct {
	Dead           bool     `json:"dead,omitempty"`     // the daemon had died before
	Detached       bool     `json:"detached,omitempty"` // still served for Users
	Users          []string `json:"users,omitempty"`    // who had files open, "name (pid)"
	DiscardedBytes int64    `json:"discarded_bytes"`    // buffered data thrown away
	DiscardedFiles int64    `json:"discarded_files"`
	Lost           string   `json:"lost,omitempty"` // see Health
}
