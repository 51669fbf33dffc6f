package console

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"path"
	"slices"
	"strings"

	"agentdrive/controlplane/api"
	"agentdrive/fuseclient/direct"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// changeRoutes are the routes that change single files.
func (s *Service) changeRoutes(path api.Param) []api.Route {
	return []api.Route{{
		Method: http.MethodPut, Path: "/drives/{driveName}/content", ID: "UploadDriveFile", Reply: api.NoContent{}, Do: s.uploadFile,
		Doc:   "Store the raw request body as a file, which appears whole and durable.",
		Query: []api.Param{path, {Name: "replace", Doc: "true replaces an existing file; by default that is a conflict"}},
	}, {
		Method: http.MethodPost, Path: "/drives/{driveName}/rename", ID: "RenameDriveFile", Reply: api.NoContent{}, Do: s.renameFile,
		Doc: "Rename or move a file or directory.", Query: []api.Param{path, {Name: "to", Doc: "New path, which must not exist"}},
	}, {
		Method: http.MethodDelete, Path: "/drives/{driveName}/files", ID: "DeleteDriveFile", Reply: api.NoContent{}, Do: s.deleteFile,
		Doc: "Delete anything but a directory.", Query: []api.Param{path},
	}}
}

// place is a name in an existing directory.
type place struct {
	dir  meta.Attr
	name string
}

func (r driveSession) placeOf(ctx context.Context, name string) (p place, err error) {
	if len(name) > meta.MaxPath || slices.Contains(strings.Split(name, "/"), "..") {
		return p, errs.E("", errs.Invalid, `a path must have at most 4096 bytes and no ".."`, nil)
	}
	dir, base := path.Split(name)
	if base == "" {
		return p, errs.E("", errs.Invalid, fmt.Sprintf("the path %.300q must end in a file name", name), nil)
	}
	if err := rules.CheckName(base); err != nil {
		return p, err
	}
	p.name = base
	if p.dir, err = r.resolve(ctx, dir); err == nil && !p.dir.IsDir() {
		err = errs.E("", errs.Invalid, fmt.Sprintf("%.300q is not a directory; symbolic links are not followed", dir), nil)
	}
	return p, err
}

// explain puts the name into the errors that are about it.
func (p place) explain(err error) error {
	switch errs.KindOf(err) {
	case errs.Exist:
		return errs.E("", errs.Exist, fmt.Sprintf("%q already exists", p.name), nil)
	case errs.IsDir:
		return errs.E("", errs.Exist, fmt.Sprintf("%q is a directory", p.name), nil)
	case errs.NotExist:
		return errs.E("", errs.NotExist, fmt.Sprintf("%q does not exist", p.name), nil)
	}
	return err
}

// change calls apply for the request's path, and makes the outcome durable.
func (s *Service) change(ctx context.Context, req *api.Request, apply func(driveSession, place) error) (api.NoContent, error) {
	opening, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	r, _, err := s.openDrive(opening, req, meta.ReadWrite)
	if err != nil {
		return api.NoContent{}, err
	}
	defer r.close()
	p, err := r.placeOf(opening, req.Query.Get("path"))
	if err == nil {
		err = apply(r, p)
	}
	if err == nil {
		err = r.Sync(ctx)
		if err == nil {
			err = r.Lost()
		}
	}
	return api.NoContent{}, err
}

func (s *Service) deleteFile(ctx context.Context, req *api.Request) (any, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return s.change(ctx, req, func(r driveSession, p place) error {
		return p.explain(r.Do(ctx, &meta.Unlink{Parent: p.dir.Ino, Name: p.name}))
	})
}

func (s *Service) renameFile(ctx context.Context, req *api.Request) (any, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return s.change(ctx, req, func(r driveSession, from place) error {
		to, err := r.placeOf(ctx, req.Query.Get("to"))
		if err != nil {
			return err
		}
		err = r.Do(ctx, &meta.Rename{OldParent: from.dir.Ino, OldName: from.name, NewParent: to.dir.Ino, NewName: to.name, Flags: meta.RenameNoReplace})
		if errs.Is(err, errs.NotExist) {
			return from.explain(err)
		} else if errs.Is(err, errs.Invalid) {
			return errs.E("", errs.Invalid, fmt.Sprintf("cannot move %q into itself", from.name), nil)
		}
		return to.explain(err)
	})
}

func (s *Service) uploadFile(ctx context.Context, req *api.Request) (any, error) {
	replace := req.Query.Get("replace")
	if !slices.Contains([]string{"", "true", "false"}, replace) {
		return nil, errs.E("", errs.Invalid, "replace must be true or false", nil)
	}
	reply, err := s.change(ctx, req, func(r driveSession, p place) error {
		return p.explain(r.store(ctx, p, req.HTTP.Body, replace == "true"))
	})
	if err != nil && req.HTTP.Header.Get("Expect") == "" {
		_, _ = io.Copy(io.Discard, req.HTTP.Body) // a browser reads no response while it is sending
	}
	return reply, err
}

// store gives a new file the owner of its directory, and a replacement the access rules of the old file.
func (r driveSession) store(ctx context.Context, p place, body io.Reader, existing direct.Existing) error {
	attrs := meta.SetAttr{Set: meta.SetUID | meta.SetGID, UID: p.dir.UID, GID: p.dir.GID}
	switch _, err := r.Lookup(ctx, p.dir.Ino, p.name); {
	case errs.Is(err, errs.NotExist):
	case err != nil:
		return err
	case existing == direct.Exclusive:
		return errs.E("", errs.Exist, "", nil)
	}
	draft, err := r.NewDraft(ctx, p.dir.Ino, 0o644)
	if err != nil {
		return err
	}
	if _, err := direct.WriteFrom(ctx, draft.File, 0, body); errs.Is(err, errs.Other) {
		return errs.E("", errs.Invalid, "the upload was cut off", err)
	} else if err != nil {
		return err
	}
	attrs.Ino = draft.Ino()
	if err = r.Do(ctx, &attrs); err == nil && existing == direct.Replace {
		err = draft.KeepAccess(ctx, p.dir.Ino, p.name, direct.KeepOwnerAndMode)
	}
	if err == nil {
		_, err = draft.Commit(ctx, p.dir.Ino, p.name, existing)
	}
	return err
}
