package drivefiles

import (
	"context"
	"io"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/drivetar"
	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func (s *Service) downloadArchive(ctx context.Context, req *api.Request) (any, error) {
	return api.Stream(func(w io.Writer) error {
		opening, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		r, name, err := s.openDrive(opening, req, meta.ReadOnly)
		if err != nil {
			return err
		}
		defer r.close()
		dir, err := r.resolve(opening, name, meta.ModeDir)
		if err != nil {
			return err
		}
		return drivetar.Write(ctx, r.Tree, dir, w)
	}), nil
}

func (s *Service) uploadArchive(ctx context.Context, req *api.Request) (any, error) {
	defer discardBody(req) // also the padding after the archive's end
	name, err := pathfs.Clean(req.Query.Get("path"))
	if err != nil {
		return nil, err
	}
	opening, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	r, _, err := s.openDrive(opening, req, meta.ReadWrite)
	if err != nil {
		return nil, err
	}
	defer r.close()
	if err := r.access.check(name); err != nil {
		return nil, err
	}
	result, err := drivetar.Extract(ctx, r.Tree, name, req.HTTP.Body, req.Query.Get("force") == "true")
	if errs.Is(err, errs.NotDir) || errs.Is(err, errs.IsDir) {
		err = errs.E("", errs.Exist, "", err)
	}
	return result, err
}
