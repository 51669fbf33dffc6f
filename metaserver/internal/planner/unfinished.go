package planner

import (
	"slices"
	"strings"

	"agentdrive/metaserver/meta"
)

// A name with meta.TempPrefix is a file that a command is still writing, or that a killed command has left.
// A diff does not list it, and no merge, rollback or undo creates it or changes its content. For example,
// a rollback that shortened such a file would leave a hole in the middle of the upload.

func isUnfinished(d *pathDiff) bool { return strings.HasPrefix(d.name, meta.TempPrefix) }

// hideUnfinished hides their changes of unfinished files below the directory d, and reports whether it has hidden any.
// ours is our file at the path of d, and is read only if needed. The removal of a file that we have too stays a change.
func hideUnfinished(in *input, d *pathDiff, ours func() *File) (hidden bool) {
	for _, child := range d.children {
		if !isUnfinished(child) && len(child.children) == 0 {
			continue
		}
		ourChild := func() *File { return in.ours.find(ours(), child.name) }
		if !isUnfinished(child) {
			hidden = hideUnfinished(in, child, ourChild) || hidden
			continue
		}
		if child.new != nil {
			in.theirs.overlay.set(d.new.Ino, child.name, 0)
		} else if ourChild() != nil {
			continue
		}
		if child.old != nil {
			in.base.overlay.set(d.old.Ino, child.name, 0)
		}
		hidden = true
	}
	return hidden
}

// dropUnfinished removes the unfinished files from a difference.
func dropUnfinished(d *pathDiff) {
	d.children = slices.DeleteFunc(d.children, isUnfinished)
	for _, child := range d.children {
		dropUnfinished(child)
	}
}
