package planner

import (
	"fmt"
	"strings"

	"agentdrive/internal/errs"
)

// restore returns the side theirs of a restore: the drive now, with one path as the version from has it.
// The base and ours are the drive without that overlay, so the merge changes only that path.
//
// For example, to restore /d/app.db after "rm -r d", the overlay gets an empty copy of the old /d,
// and in it the old app.db. It also gets the database's journals as they were at that time, which
// may mean that a present journal is removed.
func restore(in *input, from side, path string) side {
	now := in.theirs
	if newPathCache(from).resolve(path) == nil {
		now.store.fail(errs.E("", errs.NotExist, fmt.Sprintf("%q did not exist at that time", path), nil).
			WithHint("give it from the root of the drive; `agentdrive drive log` shows its changes"))
		return now
	} else if path == "" {
		return from
	}
	names := strings.Split(path, "/")[1:]
	dir, old, together := now.root(), from.root(), namesFor(in, now, from, path)
	for _, name := range names[:len(names)-1] {
		at := Place{dir.Ino, name}
		if dir, old = now.at(at), from.find(old, name); dir == nil {
			dir = now.directory(now.adoptEmpty(from, old))
		}
		if !dir.isDir() {
			now.store.fail(errs.E("", errs.NotDir, fmt.Sprintf("%q in %q is no longer a directory", name, path), nil).WithHint("restore that directory instead"))
			return now
		}
		now.overlay.put(at, dir.Ino)
	}
	for _, name := range together {
		now.overlay.put(Place{dir.Ino, name}, now.adopt(from, from.find(old, name)))
	}
	return now
}
