package drive

import (
	"context"
	"regexp"
	"slices"
	"strings"

	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
	"agentdrive/internal/lazyregexp"
	"agentdrive/metaserver/meta"
)

var clusterNameForm = lazyregexp.New(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)

var shortenedForm = regexp.MustCompile(`--.+--[0-9a-f]{16}$`)

// owns reports whether a workspace may use the cluster's drive for a name of which
// it has no record. The cluster name "a--b" can mean drive b of workspace a, or a
// drive of the default workspace that was created on the command line. It belongs to
// the workspace that has a record of it, and otherwise to a if that exists.
func (s *Service) owns(ctx context.Context, workspace, name string) (bool, error) {
	if workspace != s.Workspace {
		if object.CheckName("drive", name) != nil {
			return false, nil
		}
		full := s.ClusterName(workspace, name)
		_, err := s.Drives.Get(ctx, s.Workspace, full)
		if err == nil {
			_, err = s.get(ctx, s.Workspace, full) // removes the record of a deleted drive
		}
		return absent(err)
	}
	prefix, rest, ambiguous := strings.Cut(name, between)
	switch {
	case meta.IsHiddenDrive(name):
		return false, nil
	case !ambiguous:
		return true, nil
	case s.FindWorkspace == nil:
		return false, nil
	case prefix != s.Workspace && object.CheckName("drive", rest) == nil:
		return absent(s.FindWorkspace(ctx, prefix))
	case shortenedForm.MatchString(name): // a fork exists before its record
		if ancestors, err := s.ancestors(ctx, name); err != nil || len(ancestors) > 0 {
			return false, err
		}
	}
	records, err := s.recordsOf(ctx, name) // only its record identifies a shortened name
	return err == nil && !slices.ContainsFunc(records, func(r *resource) bool { return r.Workspace != s.Workspace }), err
}

func absent(err error) (bool, error) {
	if errs.Is(err, errs.NotExist) {
		return true, nil
	}
	return false, err
}

// checkFreeName says why the API cannot create a drive of this name.
func (s *Service) checkFreeName(ctx context.Context, workspace, name string) error {
	if _, err := s.get(ctx, workspace, name); !errs.Is(err, errs.NotExist) {
		if err != nil {
			return err
		}
		return exists(name)
	}
	if err := object.CheckName("drive", name); err != nil {
		return err
	}
	ours, err := s.owns(ctx, workspace, name)
	if err == nil && !ours {
		return errs.E("", errs.Invalid, "the drive name "+name+" is reserved; choose another", nil)
	}
	return err
}

// driveInVia matches the start of a history's "via" that has the name of a drive, as in undo/merge/NAME.
var driveInVia = regexp.MustCompile(`^((?:undo/)*(?:merge|update)/)([a-z0-9-]+)`)

// viaInCluster translates the drive name in a "via" for the servers. Names of the cluster stay as they are.
func (s *Service) viaInCluster(workspace, via string) string {
	m := driveInVia.FindStringSubmatch(via)
	if m == nil || strings.Contains(m[2], between) {
		return via
	}
	return m[1] + s.ClusterName(workspace, m[2]) + via[len(m[0]):]
}

// viaInWorkspace is the reverse of viaInCluster, except for names that were shortened.
func (s *Service) viaInWorkspace(workspace, via string) string {
	if short := strings.Replace(via, "/"+workspace+between, "/", 1); s.viaInCluster(workspace, short) == via {
		return short
	}
	return via
}
