package drive

import (
	"cmp"
	"context"

	"agentdrive/controlplane/api"
	"agentdrive/metaserver/meta"
)

// This file declares the access that each operation needs. Its REST route and its relayed call both use
// the declaration. An access without a path is satisfied by any part of the drive.
var (
	toDescribe = access{mode: meta.ReadOnly} // size, settings, snapshots, relatives, progress
	toUseFiles = access{mode: meta.ReadOnly, files: true}

	toDelete          = access{path: "/", mode: meta.ReadWrite}
	toFork            = access{path: "/", mode: meta.ReadWrite}
	toManageSnapshots = access{path: "/", mode: meta.ReadWrite}
	toChangeSettings  = access{path: "/", mode: meta.ReadWrite}

	toManageHistory = toWrite("/") // a shorter history deletes versions of files
	toRollBack      = toWrite("/")
	toUndo          = toWrite("/") // it follows files that others have moved, also out of a subtree
)

// toRead is for logs, diffs, locks, feeds, exports to git and versions of files.
func toRead(path string) access  { return access{path: path, mode: meta.ReadOnly, files: true} }
func toWrite(path string) access { return access{path: path, mode: meta.ReadWrite, files: true} }

// toMerge returns what a merge needs of a fork and of its parent. An update is the reverse.
func toMerge(update bool) (fork, parent access) {
	if update {
		return toWrite("/"), toRead("/")
	}
	return toRead("/"), toWrite("/")
}

// confine checks the access to a selection's root and path, and cleans both. The default for both is the
// caller's subtree. A client may choose a narrower root, as `agentdrive mcp` does.
func (s *Service) confine(ctx context.Context, req *api.Request, r *resource, need func(path string) access, root, name *meta.RawPath) error {
	granted, err := s.allowed(ctx, req, r, toUseFiles)
	if err != nil {
		return err
	}
	for _, p := range []*meta.RawPath{root, name} {
		clean, err := cleanPath(cmp.Or(string(*p), string(*root), granted.path))
		if err != nil {
			return err
		}
		if err := s.authorize(ctx, req, r, need(clean)); err != nil {
			return err
		}
		*p = meta.RawPath(clean)
	}
	return nil
}

// authorizeRevert checks what an undo, a redo or a restore needs besides toWrite at its path.
func (s *Service) authorizeRevert(ctx context.Context, req *api.Request, r *resource, call *meta.RevertCall) error {
	if !call.IsRestore() || call.By != "" || call.Redo {
		return s.authorize(ctx, req, r, toUndo)
	} else if call.Gitignore { // which reads files above the path
		return s.authorize(ctx, req, r, toRead("/"))
	}
	return nil
}
