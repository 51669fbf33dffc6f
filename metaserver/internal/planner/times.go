package planner

import (
	"math"
	"path"
	"slices"
	"strings"

	"agentdrive/metaserver/internal/buildoutput"
	"agentdrive/metaserver/internal/inomap"
	"agentdrive/metaserver/meta"
)

// Build tools such as make compare modification times. This file chooses the times of merged
// files so that the next build in ours does the right work.

// setTimes gives the time of the merge to each file that brings other bytes to a path. With their
// own older times, such files could look older than our outputs, and nothing would be rebuilt.
//
// The times differ by nanoseconds, and keep the order that the files had in theirs, so their
// outputs stay up to date. For example, theirs wrote a.c and then built a.o, and b.c is merged by
// lines. Then a.c gets now-2, a.o gets now-1, and b.c gets now, since nothing was built from it yet.
func setTimes(inodes []*Inode, taken []takenName, now int64) {
	// A renamed file keeps its inode and its bytes, but these bytes are new at its path.
	arrives := map[meta.Ino]bool{}
	for _, t := range taken {
		if t.ours == nil || !SameContent(t.ours, t.theirs) {
			arrives[t.theirs.Ino] = true
		}
	}
	var files []*Inode
	var times []int64
	for _, n := range inodes {
		switch {
		case !n.Source.isRegular():
		case n.Source.IsUnwritten():
			n.Touched = now
		case n.Old == nil || arrives[n.Source.Ino] || !SameContent(n.Old, n.Source):
			files, times = append(files, n), append(times, n.Source.Mtime)
		}
	}
	slices.Sort(times)
	times = slices.Compact(times)
	for _, n := range files {
		rank, _ := slices.BinarySearch(times, n.Source.Mtime)
		n.Touched = now - int64(len(times)-rank)
	}
}

// fewChanges is a number of changed records that cost less to compare than reading a file from a chunk server.
const fewChanges = 256

// outdateOutputs makes their build outputs older than every source that ours has written since the
// base, because theirs built them without those changes. For example, ours has edited util.h, and
// theirs brings a.o. With the time of the merge, a.o would look up to date.
//
// An output that an undo or a restore brings back keeps its old time. Any source may have changed since
// that output was built, also before the first undone change.
//
// bySource has the inodes of the patch by their number.
func outdateOutputs(in *input, c changes, d *decisions, bySource *inomap.Map[*Inode], now int64) {
	if d.replacements == nil {
		return
	}
	finder := in.caches.theirs
	if in.undo != nil {
		finder = in.caches.ours // the stored version of theirs may be older than the makefile
	} else if c.ours.isCheap(fewChanges + len(d.taken)) {
		// There is nothing to do without changes of ours, or without outputs of theirs. The cheaper test comes first.
		if ours, tooLarge := c.ours.diff(); !tooLarge && !ours.any((*pathDiff).addsOrModifies) {
			return
		}
	}
	var outputs []*Inode
	consider := func(path string, f *File) {
		if n := bySource.Get(f.Ino); f.IsRegular() && n != nil && n.Source != nil && finder.kindOf(path, in.theirs, f) == buildoutput.Output {
			outputs = append(outputs, n)
		}
	}
	for _, t := range d.taken {
		consider(t.path, t.theirs)
	}
	for _, r := range d.replacements {
		if r.theirs != nil && r.theirs.IsUnwritten() {
			consider(r.path, r.theirs)
		}
	}
	if outputs == nil {
		return
	}
	oldest := int64(math.MaxInt64)
	if in.undo == nil {
		if oldest = oldestOwnSource(in, c); oldest == math.MaxInt64 {
			return
		}
	}
	for _, n := range outputs {
		outdated := *n.Source
		outdated.Mtime, outdated.Ctime = min(outdated.Mtime, oldest-1), now
		n.Source, n.Touched = &outdated, 0
	}
}

// oldestOwnSource returns the earliest time of the sources that ours has written since the base,
// or math.MaxInt64 if there are none. If our changes are unknown, it assumes the worst.
func oldestOwnSource(in *input, c changes) int64 {
	changed, tooLarge := c.ours.diff()
	if tooLarge {
		return 1
	} else if changed == nil {
		return math.MaxInt64
	}
	oldest := int64(math.MaxInt64)
	changed.walk("", func(path string, d *pathDiff) {
		written := d.new.isRegular() && (d.old == nil || !SameContent(d.old, d.new))
		if written && d.new.Mtime < oldest && in.caches.ours.kindOf(path, in.ours, d.new) == buildoutput.Source {
			oldest = d.new.Mtime
		}
	})
	return max(oldest, 1)
}

// outputFinder tells the build outputs of one side from its sources.
type outputFinder struct {
	files    *pathCache
	contents *Contents
	dirs     map[string]buildoutput.Dir // by path
}

func newOutputFinder(s side, contents *Contents) *outputFinder {
	s.overlay = &overlay{numbering: s.overlay.numbering} // so that an excluded Makefile counts too
	return &outputFinder{newPathCache(s), contents, map[string]buildoutput.Dir{}}
}

// dirOf describes the directory that contains the path p.
func (o *outputFinder) dirOf(p string) buildoutput.Dir {
	p = strings.TrimSuffix(path.Dir(p), "/")
	dir, known := o.dirs[p]
	if known {
		return dir
	}
	if p != "" {
		dir = o.dirOf(p)
	}
	o.dirs[p] = dir.Enter(p, func(name string) (string, bool) {
		f := o.files.resolve(p + "/" + name)
		text, _ := o.contents.bytes(o.files.side, f)
		return string(text), f != nil
	})
	return o.dirs[p]
}

// kindOf classifies the file f of the side s by its path. A compiled program is an output too.
func (o *outputFinder) kindOf(path string, s side, f *File) buildoutput.Kind {
	kind := o.dirOf(path).KindOf(path)
	if kind == buildoutput.Source && o.contents.isProgram(s, f) {
		return buildoutput.Output
	}
	return kind
}
