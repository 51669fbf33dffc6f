//go:build linux

package replay

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/internal/isolated"
	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/meta"
)

// Gap is a reason for which programs miss inotify events. Its text takes a path, and names the remedy.
type Gap string

// The gaps. The first two keep a Replayer from starting.
const (
	GapOldKernel Gap = "other mounts' changes raise no inotify events in %q, because a sandbox needs Linux 6.12 for them; let programs poll"
	GapReadOnly  Gap = "other mounts' changes raise no inotify events in %q, because it is an ordinary user's read-only mount; " +
		"mount it read-write or as root, or let programs poll"
	gapDirectory Gap = "other mounts' creations, renames and removals in %q raise only IN_ATTRIB, because this user may not make them; " +
		"mount as root, give the user write permission, or let programs poll"
	gapInode Gap = "a watch on %q itself gets no inotify events for other mounts' writes and attribute changes, because this user may not write to it; " +
		"mount as root, watch its directory, or let programs poll"
	gapMountPoint Gap = "other mounts' changes to %q raise only IN_ATTRIB on its directory, because something is mounted on it; " +
		"unmount that, or let programs poll"
	gapInUse Gap = "another mount's change to %q raised only IN_ATTRIB, because a program here was already using that path; " +
		"restart a program that has missed the change"
	gapUnlisted Gap = "removals in %q may have raised only IN_ATTRIB on the directory, because a burst of changes came before the mount had listed it; " +
		"restart a program that still shows a removed file"
)

// Gaps warns once of each gap.
type Gaps struct {
	Log *slog.Logger
	Dir string // the mount point, for messages

	mu      sync.Mutex // guards the fields below; a leaf
	warned  map[Gap]bool
	lasting []string // the warnings of the gaps that still hold
}

// Warn takes a path below the mount's root.
func (g *Gaps) Warn(gap Gap, path fsevents.Path) {
	name := g.Dir
	for _, step := range path {
		name = filepath.Join(name, string(step.Name))
	}
	text := fmt.Sprintf(string(gap), name)
	g.mu.Lock()
	isNew := !g.warned[gap]
	if g.warned == nil {
		g.warned = map[Gap]bool{}
	}
	g.warned[gap] = true
	if isNew && gap != gapUnlisted && gap != gapInUse {
		g.lasting = append(g.lasting, text)
	}
	g.mu.Unlock()
	if isNew {
		g.Log.Warn("fuse: " + text)
	}
}

// Lasting returns the warnings that still hold, or "".
func (g *Gaps) Lasting() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return strings.Join(g.lasting, ". ")
}

// isRefused reports whether the kernel has denied a replayed call to an ordinary user. It checks permissions
// before it asks the stage. EPERM comes from a sticky directory.
func isRefused(err error) bool {
	return errors.Is(err, unix.EACCES) || errors.Is(err, unix.EPERM) && os.Geteuid() != 0
}

// warnIfWatched warns of a gap if a program may be watching one of the inodes that have missed their events.
func (b *batch) warnIfWatched(gap Gap, path fsevents.Path, inodes ...meta.Ino) {
	if slices.ContainsFunc(inodes, b.mayBeWatched) {
		isolated.Outside(func() { b.Gaps.Warn(gap, path) })
	} else if slices.ContainsFunc(inodes, b.knows) {
		b.unwatched = append(b.unwatched, missedEvent{gap, path, inodes})
	}
}

// missedEvent is an event that some inodes have not got.
type missedEvent struct {
	gap    Gap
	path   fsevents.Path
	inodes []meta.Ino
}

// warnIfFoundWatched is for inodes that seemed unwatched. A program's first watch is found only by the next scan.
func (r *Replayer) warnIfFoundWatched(missed []missedEvent) {
	r.Watches.Refresh(context.Background()) // a scan always comes
	w := r.Watches.Watches()
	for _, m := range missed {
		if w.Hidden || slices.ContainsFunc(m.inodes, func(ino meta.Ino) bool { return w.Inodes[uint64(ino)] }) {
			r.Gaps.Warn(m.gap, m.path)
		}
	}
}

// raiseInstead stands in for a change that the kernel has refused to repeat. It raises IN_ATTRIB under each
// of the change's names, which needs no permission to write. Most programs then look at those names again.
func (b *batch) raiseInstead(e *fsevents.Event) {
	alias := withAttributes(e.File)
	alias.real = false
	for _, path := range []fsevents.Path{e.Path, e.To} {
		if len(path) == 0 {
			continue
		}
		parent, name := path[:len(path)-1], string(path[len(path)-1].Name)
		b.warnIfWatched(gapDirectory, parent, b.parentOf(path), e.File.Ino, e.Replaced.Ino)
		if dir, err := b.enterDir(parent); err == nil {
			_ = b.onFile(dir, Entry{dir.node, name}, alias, raiseAttrib) // the warning covers a failure
		}
	}
}
