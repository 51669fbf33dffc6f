//go:build linux

package replay

import (
	"context"
	"maps"
	"slices"
	"time"

	"agentdrive/fuseclient/internal/isolated"
	"agentdrive/fuseclient/internal/watchers"
	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/meta"
)

// newDirGrace is how long a program may take to watch a new directory.
const newDirGrace = 500 * time.Millisecond

// newDirs holds back the events inside a new directory until a program watches that directory.
//
// A recursive watcher adds its watch when it gets IN_CREATE. After a local "mkdir routes; echo >routes/a.py"
// it is usually in time for the file, but a replay has no pause between the two calls. Some programs, such as
// uvicorn, do not read the new directory, and would never learn of a.py.
type newDirs struct {
	r *Replayer
	// deadlines has the directories that were lately created in a watched directory. It outlasts a batch of events.
	deadlines map[meta.Ino]time.Time
	// watched is the latest reading of the watches, or nil.
	watched watchers.Masks
	// gaveUp limits the delay of a batch if the programs do not watch recursively.
	gaveUp bool
	// unannounced has the directories that were in use when their new name was replayed. Only the follower and its replays use it.
	unannounced map[meta.Ino]bool
}

func (n *newDirs) beginBatch() {
	maps.DeleteFunc(n.deadlines, func(_ meta.Ino, deadline time.Time) bool { return time.Now().After(deadline) })
	n.watched, n.gaveUp = nil, false
}

// noteRaised is called after an event has been raised.
func (n *newDirs) noteRaised(e *fsevents.Event) {
	if e.Kind != fsevents.Created || !isDirFile(e.File) {
		return
	}
	if n.watched == nil {
		n.reread()
	}
	if n.isWatched(n.r.parentOf(e.Path)) {
		n.deadlines[e.File.Ino] = time.Now().Add(newDirGrace)
	}
}

// awaitWatch waits if path is in a new directory that is not watched yet.
func (n *newDirs) awaitWatch(path fsevents.Path) {
	dir := n.r.parentOf(path)
	deadline, isNew := n.deadlines[dir]
	if !isNew {
		return
	}
	delete(n.deadlines, dir)
	for pause := 100 * time.Microsecond; !n.gaveUp && !n.isWatched(dir); pause *= 2 {
		time.Sleep(min(pause, time.Until(deadline)))
		n.reread()
		n.gaveUp = time.Now().After(deadline) && !n.isWatched(dir)
	}
}

func (r *Replayer) parentOf(path fsevents.Path) meta.Ino {
	if len(path) < 2 {
		return r.Root()
	}
	return path[len(path)-2].Ino
}

func (n *newDirs) reread() { isolated.Outside(func() { n.watched = n.r.Watches.Watches().Reread() }) }

// isWatched falls back on whether the kernel has the directory if the watches cannot be read.
func (n *newDirs) isWatched(dir meta.Ino) bool {
	if n.r.Watches.Watches().Hidden {
		return n.r.knows(dir)
	}
	return n.watched[uint64(dir)] != 0
}

// announceDirs raises IN_CREATE for the unannounced directories that are no longer in use, under their current names.
func (f *follower) announceDirs(ctx context.Context) error {
	dirs, start := f.newDirs.unannounced, time.Now()
	if len(dirs) == 0 || start.Before(f.nextAnnounce) {
		return nil
	}
	var unused []meta.Ino
	err := f.OnThread(func(int) {
		unused = slices.DeleteFunc(slices.Sorted(maps.Keys(dirs)), f.isDirInUse)
	})
	f.nextAnnounce = start.Add(max(time.Second, 20*time.Since(start))) // limits the scans of /proc
	if err != nil {
		return err
	}
	for _, dir := range unused {
		reply, err := f.reader(ctx)(fsevents.InspectCall{Inodes: []meta.Ino{dir}})
		if err != nil || reply.Done == 0 && len(reply.Found) == 0 { // the latter while a merge is being applied
			return err
		}
		delete(dirs, dir)
		for _, found := range reply.Found {
			created := fsevents.Event{Kind: fsevents.Created, Path: found.Path, File: fsevents.File{Ino: dir, Mode: found.Self.Mode}}
			if done, _, err := f.replayEvents(ctx, []fsevents.Event{created}); len(done) == 0 {
				dirs[dir] = true
				return err
			}
		}
	}
	return nil
}
