package tree

import (
	"bytes"
	"cmp"
	"math"
	"path"
	"slices"
	"strings"

	"agentdrive/metaserver/internal/buildoutput"
	"agentdrive/metaserver/meta"
)

// setTimes gives the time of the merge to each file that brings other bytes to a path, so
// that build tools see the change. Nanoseconds keep the order that the files had for them,
// and so whether their own outputs were up to date. Files merged by lines come last.
func (b *patchBuilder) setTimes() error {
	if !b.mergesContents() {
		return nil
	}
	arrives := map[meta.Ino]bool{}
	for _, t := range b.taken {
		if t.ours == nil || !sameContent(&t.ours.inode, &t.theirs.inode) {
			arrives[t.theirs.Ino] = true
		}
	}
	var files []*patchedInode
	var times []int64
	for _, n := range b.inodes {
		switch {
		case !n.source.isRegular():
		case n.source.Written == unwritten:
			n.touched = b.now
		case n.old == nil || arrives[n.source.Ino] || !sameContent(&n.old.inode, &n.source.inode):
			files, times = append(files, n), append(times, n.source.Mtime)
		}
	}
	slices.Sort(times)
	times = slices.Compact(times)
	for _, n := range files {
		rank, _ := slices.BinarySearch(times, n.source.Mtime)
		n.touched = b.now - int64(len(times)-rank)
	}
	return b.outdateOutputs()
}

// outdateOutputs makes their build outputs older than our sources that they were built without.
func (b *patchBuilder) outdateOutputs() error {
	if b.replacements == nil || !b.renames.manyByUs && !b.renames.ourChanges.any((*pathDiff).addsOrModifies) {
		return nil
	}
	theirs := b.newOutputFinder(b.theirs)
	var outputs []*patchedInode
	consider := func(path string, f *comparedFile) {
		if n := b.bySource[f.Ino]; f.IsRegular() && n != nil && n.source != nil && theirs.kindOf(path, f) == buildoutput.Output {
			outputs = append(outputs, n)
		}
	}
	for _, t := range b.taken {
		consider(t.path, t.theirs)
	}
	for _, r := range b.replacements {
		if r.theirs != nil && r.theirs.Written == unwritten {
			consider(r.path, r.theirs)
		}
	}
	if outputs == nil || theirs.err != nil {
		return theirs.err
	}
	oldest, err := b.oldestOwnSource()
	for i := 0; i < len(outputs) && oldest != math.MaxInt64; i++ {
		outdated := *outputs[i].source
		outdated.Mtime, outdated.Ctime = min(outdated.Mtime, oldest-1), b.now
		outputs[i].source, outputs[i].touched = &outdated, 0
	}
	return err
}

// oldestOwnSource returns the earliest time of the sources that we have written since the base, or math.MaxInt64.
func (p *MergePlan) oldestOwnSource() (int64, error) {
	if p.renames.manyByUs {
		return 1, nil
	}
	ours, oldest := p.newOutputFinder(p.ours), int64(math.MaxInt64)
	p.renames.ourChanges.walk("", func(path string, d *pathDiff) {
		written := d.new.isRegular() && (d.old == nil || !sameContent(&d.old.inode, &d.new.inode))
		if written && d.new.Mtime < oldest && ours.kindOf(path, d.new) == buildoutput.Source {
			oldest = d.new.Mtime
		}
	})
	return max(oldest, 1), ours.err
}

// outputFinder tells the build outputs of one side from its sources. It keeps its first error.
type outputFinder struct {
	files    *pathCache
	contents *MergeContents
	dirs     map[string]buildoutput.Dir
	err      error
}

func (p *MergePlan) newOutputFinder(s side) *outputFinder {
	s.overlay = &overlay{numbering: s.overlay.numbering} // an excluded Makefile counts too
	return &outputFinder{files: newPathCache(s), contents: p.options.Contents, dirs: map[string]buildoutput.Dir{}}
}

func (o *outputFinder) read(f *comparedFile) ([]byte, bool) {
	data, ok, err := o.contents.bytes(o.files.side, f)
	o.err = cmp.Or(o.err, err)
	return data, ok
}

// dirOf returns the directory that a path is in.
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
		f, err := o.files.resolve(p + "/" + name)
		o.err = cmp.Or(o.err, err)
		text, _ := o.read(f)
		return string(text), f != nil
	})
	return o.dirs[p]
}

// kindOf takes a program that is no script for an output.
func (o *outputFinder) kindOf(path string, f *comparedFile) buildoutput.Kind {
	kind := o.dirOf(path).KindOf(path)
	if kind == buildoutput.Source && f.Mode&0o100 != 0 && f.Written != unwritten {
		if data, ok := o.read(f); !ok || bytes.HasPrefix(data, []byte("\x7fELF")) {
			return buildoutput.Output
		}
	}
	return kind
}
