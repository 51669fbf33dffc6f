package drivefiles

import (
	"fmt"
	"path"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Access is what a caller may do with a drive.
type Access struct {
	Drive meta.DriveInfo
	Path  string // the subtree; clean and absolute
	Mode  meta.MountMode
}

// check refuses a path outside the subtree.
func (a Access) check(name string) error {
	if name = path.Clean("/" + name); !strings.HasPrefix(withSlash(name), withSlash(a.Path)) {
		return errs.E("", errs.Access, fmt.Sprintf("permission denied: the drive's permissions confine you to %q, and %.300q is outside it", a.Path, name), nil)
	}
	return nil
}

// stepFrom returns the entry of dir that leads to the subtree, or "" if dir is not above it.
func (a Access) stepFrom(dir string) string {
	rest, above := strings.CutPrefix(a.Path, withSlash(dir))
	if !above {
		return ""
	}
	step, _, _ := strings.Cut(rest, "/")
	return step
}

func withSlash(dir string) string { return strings.TrimSuffix(dir, "/") + "/" }
