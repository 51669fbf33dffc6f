package console

import (
	"context"
	"fmt"
	"net/http"
	"path"
	"slices"
	"strings"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

const deleteTimeout = 5 * time.Minute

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
	if err = r.removeFolder(ctx, name); err == nil || errs.Is(err, errs.NotExist) || errs.Is(err, errs.Stale) {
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
	return r.RemoveTree(ctx, dir.Ino, parent.Ino, path.Base(name))
}
