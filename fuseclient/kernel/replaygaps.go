//go:build linux

package kernel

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

	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/meta"
)

// eventGap is a reason for which programs miss inotify events. Its text takes a path, and names the remedy.
type eventGap string

const (
	gapOldKernel eventGap = "other mounts' changes raise no inotify events in %q, because a sandbox needs Linux 6.12 for them; let programs poll"
	gapReadOnly  eventGap = "other mounts' changes raise no inotify events in %q, because it is an ordinary user's read-only mount; " +
		"mount it read-write or as root, or let programs poll"
	gapDirectory eventGap = "other mounts' creations, renames and removals in %q raise only IN_ATTRIB, because this user may not make them; " +
		"mount as root, give the user write permission, or let programs poll"
	gapInode eventGap = "a watch on %q itself gets no inotify events for other mounts' writes and attribute changes, because this user may not write to it; " +
		"mount as root, watch its directory, or let programs poll"
	gapMountPoint eventGap = "other mounts' changes to %q raise only IN_ATTRIB on its directory, because something is mounted on it; " +
		"unmount that, or let programs poll"
	gapInUse eventGap = "another mount's change to %q raised only IN_ATTRIB, because a program here was already using that path; " +
		"restart a program that has missed the change"
	gapUnlisted eventGap = "removals in %q may have raised only IN_ATTRIB on the directory, because a burst of changes came before the mount had listed it; " +
		"restart a program that still shows a removed file"
)

// eventGaps warns once of each gap.
type eventGaps struct {
	mu      sync.Mutex // guards the fields; a leaf
	warned  map[eventGap]bool
	lasting []string // the warnings of the gaps that still hold
}

func (g *eventGaps) warn(log *slog.Logger, gap eventGap, path string) {
	text := fmt.Sprintf(string(gap), path)
	g.mu.Lock()
	isNew := !g.warned[gap]
	if g.warned == nil {
		g.warned = map[eventGap]bool{}
	}
	g.warned[gap] = true
	if isNew && gap != gapUnlisted && gap != gapInUse {
		g.lasting = append(g.lasting, text)
	}
	g.mu.Unlock()
	if isNew {
		log.Warn("fuse: " + text)
	}
}

// EventWarnings says which inotify events the mount has been unable to raise, and what to do about it. It is "" if there are none.
func (m *Mount) EventWarnings() string {
	g := &m.conn.eventGaps
	g.mu.Lock()
	defer g.mu.Unlock()
	return strings.Join(g.lasting, ". ")
}

// warnOfGap takes a path below the mount's root.
func (c *conn) warnOfGap(gap eventGap, path fsevents.Path) {
	name := c.dir
	for _, step := range path {
		name = filepath.Join(name, string(step.Name))
	}
	c.eventGaps.warn(c.log, gap, name)
}

// isRefused reports whether the kernel has denied a replayed call to an ordinary user. It checks permissions
// before it asks the stage. EPERM comes from a sticky directory.
func isRefused(err error) bool {
	return errors.Is(err, unix.EACCES) || errors.Is(err, unix.EPERM) && os.Geteuid() != 0
}

// warnIfWatched warns of a gap if a program may be watching one of the inodes that have missed their events.
func (r *replay) warnIfWatched(gap eventGap, path fsevents.Path, inodes ...meta.Ino) {
	if slices.ContainsFunc(inodes, r.mayBeWatched) {
		runUnisolated(func() { r.c.warnOfGap(gap, path) })
	} else if slices.ContainsFunc(inodes, r.c.knows) {
		r.unwatched = append(r.unwatched, missedEvent{gap, path, inodes})
	}
}

// missedEvent is an event that some inodes have not got.
type missedEvent struct {
	gap    eventGap
	path   fsevents.Path
	inodes []meta.Ino
}

// warnIfFoundWatched is for inodes that seemed unwatched. A program's first watch is found only by the next scan.
func (c *conn) warnIfFoundWatched(missed []missedEvent) {
	c.watches.Refresh(context.Background()) // a scan always comes
	w := c.watches.Watches()
	for _, m := range missed {
		if w.Hidden || slices.ContainsFunc(m.inodes, func(ino meta.Ino) bool { return w.Inodes[uint64(ino)] }) {
			c.warnOfGap(m.gap, m.path)
		}
	}
}

// raiseInstead stands in for a change that the kernel has refused to repeat. It raises IN_ATTRIB under each
// of the change's names, which needs no permission to write. Most programs then look at those names again.
func (r *replay) raiseInstead(e *fsevents.Event) {
	alias := withAttributes(e.File)
	alias.real = false
	for _, path := range []fsevents.Path{e.Path, e.To} {
		if len(path) == 0 {
			continue
		}
		parent, name := path[:len(path)-1], string(path[len(path)-1].Name)
		r.warnIfWatched(gapDirectory, parent, r.c.parentOf(path), e.File.Ino, e.Replaced.Ino)
		if dir, err := r.enterDir(parent); err == nil {
			_ = r.onFile(dir, entryKey{dir.node, name}, alias, raiseAttrib) // the warning covers a failure
		}
	}
}
