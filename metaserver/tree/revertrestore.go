package tree

import (
	"cmp"
	"fmt"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/fileunit"
	"agentdrive/metaserver/meta"
)

// restore gives theirs another version of a path, with the files that belong to it.
func (u *replayer) restore(from side, path string) {
	files := newPathCache(from)
	if f, err := files.resolve(path); f == nil || err != nil {
		u.fail(cmp.Or[error](err, errs.E("", errs.NotExist, fmt.Sprintf("%q did not exist at that time", path), nil).WithHint("give it from the root of the drive; `agentdrive drive log` shows its changes")))
		return
	} else if path == "" {
		u.theirs = from
		return
	}
	names := strings.Split(path, "/")[1:]
	dir, old, last := u.directory(u.theirs, meta.RootIno), u.directory(from, meta.RootIno), names[len(names)-1]
	if u.err != nil {
		return
	}
	for _, name := range names[:len(names)-1] {
		at := namePlace{dir.Ino, name}
		dir, old = u.at(u.theirs, at), u.find(from, old, name)
		if u.err != nil {
			return
		} else if dir == nil {
			dir = u.directory(u.theirs, u.newDirectory(from, old, 0))
		}
		if !dir.isDir() {
			u.fail(errs.E("", errs.NotDir, fmt.Sprintf("%q in %q is no longer a directory", name, path), nil).WithHint("restore that directory instead"))
			return
		}
		u.theirs.overlay.put(at, dir.Ino)
	}
	unit := fileunit.Database(last, func(name string) bool {
		return u.find(from, old, name).isRegular() || u.find(u.theirs, dir, name).isRegular()
	})
	for _, m := range append(unit, fileunit.Member{Name: last}) {
		var number meta.Ino
		if f := u.find(from, old, m.Name); f != nil {
			number = u.theirs.overlay.number(baseFile{from.point(), f.Ino})
		}
		u.theirs.overlay.put(namePlace{dir.Ino, m.Name}, number)
	}
}
