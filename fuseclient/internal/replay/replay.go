//go:build linux

// Package replay raises inotify events for the changes of other mounts.
//
// No FUSE notification raises such an event. So one thread of the daemon repeats each change as a system call.
// The FUSE adapter answers that thread's requests as the Stage directs: the thread sees the names from before
// the change, and its call succeeds without reaching the drive. See "Inotify events" in fuseclient/kernel/DESIGN.md.
package replay

import (
	"context"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/fuseclient/internal/watchers"
	"agentdrive/fuseclient/internal/watchset"
	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/meta"
)

const (
	rootNode = fuse.FUSE_ROOT_ID
	// AliasBit marks the id of a node that stands in for an inode. The id of any other node but the root is its inode number.
	AliasBit = 1 << 63
)

// Entry is a name in a directory.
type Entry struct {
	Dir  uint64 // a node
	Name string
}

// Node is what the kernel has of an inode.
type Node struct {
	Known, Dir, Open, MultiLink bool

	Mode    uint32 // 0 if unknown
	Entry   uint64 // the Entries.ID of the name at which the kernel last saw the inode; 0 if unknown
	Parent  uint64 // the directory of that name
	Removed bool   // that name has been removed since
}

// Entries is the daemon's record of the kernel's inodes and entries. Its methods work on an isolated thread.
type Entries interface {
	ID(Entry) uint64
	Node(id uint64) Node
	// NodeAt returns the node that the kernel last saw at a name, or 0.
	NodeAt(Entry) uint64
	// Nodes and Dirs leave out the root. added receives a value when there are more directories.
	Nodes() []uint64
	Dirs() (dirs []uint64, added <-chan struct{})

	NoteMoved(id, parent, entry uint64)
	NoteRemoved(id uint64, at Entry)
	// BeginRename keeps concurrent lookups from giving a timeout to the entries that a rename will move or replace.
	BeginRename(moved []Entry, target Entry) (end func())
	// Expire makes the kernel look a name up again, and reports whether the kernel may have an entry for the name.
	// Unlike Drop, it never drops the entry of a directory, an open file or a mount point.
	Expire(at Entry, occupant uint64) (exists bool)
	Drop(Entry)
}

// Users tells which entries programs depend on. Its methods work on an isolated thread.
type Users interface {
	// BeginEvent waits for the system calls that the locks of a replayed call would fail.
	BeginEvent() (end func())
	// Observe returns a function that reports whether a program has asked for a node or its entry since.
	Observe(id uint64, at Entry) (usedSince func() bool)
	// IsOpening reports whether the thread that last found a node may still be about to open the node. It may wait.
	IsOpening(id uint64) bool
	// IsDirInUse reports whether a directory is on the path of an open file, a mount or a working directory.
	IsDirInUse(meta.Ino) bool
	// ScanMounts finds new nested mounts. HeldAt and HoldsDir tell what is on the paths to those.
	ScanMounts()
	HeldAt(Entry) *meta.Attr
	HoldsDir(meta.Ino) bool
	// RefreshWorkDirs corrects the paths of the working directories below a directory, or with 0 of all.
	RefreshWorkDirs(below meta.Ino)
}

// Source tells what other mounts have changed.
type Source interface {
	Events(context.Context, fsevents.Call) (*fsevents.Reply, error)
	Inspect(context.Context, fsevents.InspectCall) (*fsevents.InspectReply, error)
}

// Journal records for the next daemon what the watching programs have been told.
type Journal interface {
	watchset.Journal
	RecordOpen(watchset.OpenFiles)
	// RecordProgress takes the zero time after the last watch has ended.
	RecordProgress(until time.Time, hidden bool)
}

// Config is the mount that a Replayer works on.
type Config struct {
	Root    func() meta.Ino
	Source  Source
	Entries Entries
	Users   Users
	Journal Journal
	Watches *watchers.Mount
	Gaps    *Gaps
	// OnThread calls fn on an isolated thread whose requests are answered from the Stage, with a descriptor of the mount's root.
	OnThread func(fn func(root int)) error
}

// Replayer raises the events of one mount.
type Replayer struct {
	Config
	stage   Stage
	rounds  *Rounds
	newDirs newDirs
}

// New returns a Replayer, which does nothing before Run.
func New(cfg Config) *Replayer {
	r := &Replayer{Config: cfg, stage: Stage{entries: cfg.Entries, users: cfg.Users}, rounds: newRounds()}
	r.newDirs = newDirs{r: r, deadlines: map[meta.Ino]time.Time{}, unannounced: map[meta.Ino]bool{}}
	return r
}

// Stage returns what the replaying thread is to see.
func (r *Replayer) Stage() *Stage { return &r.stage }

// Rounds returns the means to wait for the replay.
func (r *Replayer) Rounds() *Rounds { return r.rounds }
