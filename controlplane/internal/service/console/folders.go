package console

import (
	"context"
	"fmt"
	"net/http"
	"path"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/controlplane/api"
	"agentdrive/fuseclient/direct"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

const (
	deleteTimeout = 5 * time.Minute
	// maxDepth bounds the memory of a deletion. No path can name anything deeper.
	maxDepth = meta.MaxPath / 2
)

func (s *Service) deleteFolder(ctx context.Context, req *api.Request) (any, error) {
	if name := req.Query.Get("path"); path.Clean("/"+name) == "/" || slices.Contains(strings.Split(name, "/"), "..") {
		return nil, errs.E("", errs.Invalid, `path must name a directory below the drive's root, without ".."`, nil)
	}
	ctx, cancel := context.WithTimeout(ctx, deleteTimeout)
	defer cancel()
	r, name, err := s.openDrive(ctx, req, meta.ReadWrite)
	if err != nil {
		return nil, err
	}
	defer r.close()
	if err = ignoreMissing(r.removeFolder(ctx, name)); err == nil {
		err = r.Sync(ctx)
	}
	switch {
	case err != nil && ctx.Err() != nil:
		err = &api.Problem{Status: http.StatusGatewayTimeout, Message: "the deletion has not finished; repeat the request"}
	case errs.Is(err, errs.NotEmpty), errs.Is(err, errs.IsDir), errs.Is(err, errs.NotDir):
		err = &api.Problem{Status: http.StatusConflict, Message: "the directory changed during its deletion; stop its writers and repeat the request"}
	}
	return api.NoContent{}, err
}

func (r driveSession) removeFolder(ctx context.Context, name string) error {
	parent, err := r.resolve(ctx, path.Dir(name))
	dir := parent
	if err == nil && parent.IsDir() {
		dir, err = r.Lookup(ctx, parent.Ino, path.Base(name))
	}
	if err != nil {
		return err
	}
	if !dir.IsDir() {
		return errs.E("", errs.Invalid, fmt.Sprintf("%.300q is not a directory; symbolic links are not followed", name), nil)
	}
	return r.removeTree(ctx, dir.Ino, &meta.Rmdir{Parent: parent.Ino, Name: path.Base(name)}, 0)
}

// removeTree empties dir and then removes it with rmdir.
func (r driveSession) removeTree(ctx context.Context, dir meta.Ino, rmdir *meta.Rmdir, depth int) error {
	if depth > maxDepth {
		return errs.E("", errs.Invalid, fmt.Sprintf("directories are nested more than %d deep; use rm -r on a mount", maxDepth), nil)
	}
	remove := func(op meta.Op) error { return ignoreMissing(r.Do(ctx, op)) }
	for cookie, done := uint64(0), false; !done; {
		page, err := direct.Call[*meta.DirResult](ctx, r.Scope, &meta.ReadDir{Dir: dir, Cookie: cookie, Limit: 256})
		if err != nil {
			return ignoreMissing(err)
		}
		var unlinks errgroup.Group
		unlinks.SetLimit(32)
		for _, e := range page.Entries {
			cookie = e.Cookie
			if !e.Attr.IsDir() {
				unlinks.Go(func() error { return remove(&meta.Unlink{Parent: dir, Name: e.Name}) })
			}
		}
		err = unlinks.Wait()
		for _, e := range page.Entries {
			if err == nil && e.Attr.IsDir() {
				err = r.removeTree(ctx, e.Attr.Ino, &meta.Rmdir{Parent: dir, Name: e.Name}, depth+1)
			}
		}
		if err != nil {
			return err
		}
		done = page.EOF
	}
	return remove(rmdir)
}

// ignoreMissing accepts that another client has removed a name or directory first.
func ignoreMissing(err error) error {
	if errs.Is(err, errs.NotExist) || errs.Is(err, errs.Stale) {
		return nil
	}
	return err
}
