package drivefiles

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"path"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// deleteTimeout replaces requestTimeout for the deletion of a tree.
const deleteTimeout = 5 * time.Minute

// checkChange refuses a path that the caller may not add or remove. That changes the directory
// which has the name, so the caller's subtree cannot itself be renamed or deleted.
func (r driveSession) checkChange(name string) error {
	if _, err := pathfs.Clean(name); err != nil {
		return err
	}
	dir, base := path.Split(name)
	if base == "" || base == "." {
		return errs.E("", errs.Invalid, fmt.Sprintf("the path %.300q must end in a file name", name), nil)
	}
	return r.access.check(dir)
}

// finder is Tree.Place, or Tree.NewPlace for a change that creates missing directories.
type finder func(*pathfs.Tree, context.Context, string) (pathfs.Place, error)

// change calls apply for the request's path, and makes the outcome durable.
func (s *Service) change(ctx context.Context, req *api.Request, find finder, apply func(driveSession, pathfs.Place) error) error {
	opening, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	r, _, err := s.openDrive(opening, req, meta.ReadWrite)
	if err != nil {
		return err
	}
	defer r.close()
	name := req.Query.Get("path")
	if err := r.checkChange(name); err != nil {
		return err
	}
	p, err := find(r.Tree, opening, name)
	if err != nil {
		return asInvalid(err)
	}
	if err := apply(r, p); errs.Is(err, errs.IsDir) {
		return errs.E("", errs.Exist, "", err)
	} else if err != nil {
		return asInvalid(err)
	}
	return r.Flush(ctx)
}

func (s *Service) deleteFile(ctx context.Context, req *api.Request) (any, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return api.NoContent{}, s.change(ctx, req, (*pathfs.Tree).Place, func(r driveSession, p pathfs.Place) error {
		return r.Unlink(ctx, p)
	})
}

func (s *Service) createFolder(ctx context.Context, req *api.Request) (any, error) {
	name, err := pathfs.Clean(req.Query.Get("path"))
	if err != nil || req.Query.Get("path") == "" {
		return nil, errs.E("", errs.Invalid, `path must name a directory, without ".."`, err)
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	r, _, err := s.openDrive(ctx, req, meta.ReadWrite)
	if err != nil {
		return nil, err
	}
	defer r.close()
	if err := r.access.check(name); err != nil {
		return nil, err
	}
	if _, err := r.MkdirAll(ctx, name); errs.Is(err, errs.NotDir) {
		return nil, errs.E("", errs.Exist, "", err)
	} else if err != nil {
		return nil, err
	}
	return api.NoContent{}, r.Flush(ctx)
}

func (s *Service) deleteFolder(ctx context.Context, req *api.Request) (any, error) {
	name, err := pathfs.Clean(req.Query.Get("path"))
	if err != nil || name == "/" {
		return nil, errs.E("", errs.Invalid, `path must name a directory below the drive's root, without ".."`, err)
	}
	ctx, cancel := context.WithTimeout(ctx, deleteTimeout)
	defer cancel()
	r, _, err := s.openDrive(ctx, req, meta.ReadWrite)
	if err != nil {
		return nil, err
	}
	defer r.close()
	if err = r.removeFolder(ctx, name); err == nil || pathfs.IsGone(err) {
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
	if err := r.checkChange(name); err != nil {
		return err
	}
	p, dir, err := r.Find(ctx, name)
	if err == nil {
		err = r.CheckType(ctx, name, dir, meta.ModeDir)
	}
	if err != nil {
		return asInvalid(err)
	}
	return r.RemoveAll(ctx, p, dir)
}

func (s *Service) renameFile(ctx context.Context, req *api.Request) (any, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return api.NoContent{}, s.change(ctx, req, (*pathfs.Tree).Place, func(r driveSession, from pathfs.Place) error {
		to := req.Query.Get("to")
		if err := r.checkChange(to); err != nil {
			return err
		}
		r.NoParents = true // a missing directory is more likely a typing mistake here
		return r.Rename(ctx, from.Path, to, pathfs.Exclusive)
	})
}

func (s *Service) uploadFile(ctx context.Context, req *api.Request) (any, error) {
	err := s.change(ctx, req, (*pathfs.Tree).NewPlace, func(r driveSession, p pathfs.Place) error {
		_, err := r.WriteFile(ctx, p, req.HTTP.Body, req.Query.Get("replace") == "true")
		if errs.Is(err, errs.Other) { // the drive's errors have a kind, so this one is the body's
			return errs.E("", errs.Invalid, "the upload was cut off", err)
		}
		return err
	})
	if err != nil {
		discardBody(req)
	}
	return api.NoContent{}, err
}

// discardBody is for clients that read no response while they are sending, such as browsers.
func discardBody(req *api.Request) {
	if req.HTTP.Header.Get("Expect") == "" {
		_, _ = io.Copy(io.Discard, req.HTTP.Body) // the request's own error matters more
	}
}
