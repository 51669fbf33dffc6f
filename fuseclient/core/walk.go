package core

import (
	"slices"

	"github.com/tidwall/btree"

	"agentdrive/metaserver/meta"
)

// The cost of listing a directory is counted in entries.
const (
	walkStep   = 128  // growth of the window with each correct prediction
	walkWindow = 4096 // largest window
	walkWarmup = 2    // correct predictions before the window opens
	walkDirs   = 4096 // directories remembered
)

// walk predicts which directories a depth-first traversal enters next. It offers
// them for prefetching within a window that grows with each correct prediction,
// so that listing one or two directories prefetches nothing.
type walk struct {
	stack []*walkDir // the next directory is last; its descendants lie directly below it
	index btree.Map[meta.Ino, *walkDir]
	hits  int // correct predictions
}

// walkDir is a directory that has been seen and not entered.
type walkDir struct {
	ino     meta.Ino
	depth   int
	cost    int
	offered listMode // modes in which it was offered for prefetching
}

func (w *walk) window() int { return min((w.hits-walkWarmup)*walkStep, walkWindow) }

// active reports whether a traversal has been recognised.
func (w *walk) active() bool { return w.window() > 0 }

// pause closes the window for the next n directories.
func (w *walk) pause(n int) { w.hits = walkWarmup - n }

func (w *walk) predicts(ino meta.Ino) bool {
	_, ok := w.index.Get(ino)
	return ok
}

func (w *walk) position(d *walkDir) int {
	i := len(w.stack) - 1
	for w.stack[i] != d {
		i--
	}
	return i
}

// enter notes that the application uses a directory. Its descendants come next.
func (w *walk) enter(ino meta.Ino) {
	d, ok := w.index.Delete(ino)
	if !ok {
		return
	}
	w.hits++
	at := w.position(d)
	above := slices.Clone(w.stack[at+1:])
	if d.offered == 0 {
		// The window was spent on directories that the application skips, or visits later.
		for _, x := range above {
			if x.offered != 0 {
				x.cost = 0
			}
		}
	}
	first := at
	for first > 0 && w.stack[first-1].depth > d.depth {
		first--
	}
	w.stack = slices.Insert(w.stack[:at], first, above...)
}

// add queues subdirectories of parent, which are given in listing order.
func (w *walk) add(parent meta.Ino, subdirs []walkDir) {
	if len(subdirs) == 0 {
		return
	}
	at, depth := len(w.stack), 0
	if p, ok := w.index.Get(parent); ok {
		at, depth = w.position(p), p.depth+1
	} else if at > 0 {
		depth = w.stack[at-1].depth + 1
	}
	var added []*walkDir
	for _, d := range slices.Backward(subdirs) {
		if !w.predicts(d.ino) {
			d.depth = depth
			w.index.Set(d.ino, &d)
			added = append(added, &d)
		}
	}
	w.stack = slices.Insert(w.stack, at, added...)
	if over := len(w.stack) - walkDirs; over > 0 {
		for _, d := range w.stack[:over] {
			w.index.Delete(d.ino)
		}
		w.stack = slices.Delete(w.stack, 0, over)
	}
}

// charge adds to the cost of a directory that was offered.
func (w *walk) charge(ino meta.Ino, cost int) {
	if d, ok := w.index.Get(ino); ok {
		d.cost += cost
	}
}

// nextToPrefetch returns the first directory in the window that has not been offered in
// this mode, or 0.
func (w *walk) nextToPrefetch(mode listMode) meta.Ino {
	budget := w.window()
	for i := len(w.stack) - 1; i >= 0 && budget > 0; i-- {
		d := w.stack[i]
		if !d.offered.covers(mode) {
			d.offered |= mode
			return d.ino
		}
		budget -= d.cost
	}
	return 0
}
