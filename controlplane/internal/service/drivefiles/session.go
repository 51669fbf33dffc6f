package drivefiles

import (
	"context"
	"log/slog"
	"path"
	"strings"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// uploadBuffer bounds the memory of one upload.
const uploadBuffer = 32 << 20

// driveSession lasts for one request, so that an open browser tab holds no leases.
type driveSession struct {
	*pathfs.Tree
	client *fuseclient.Client
	access Access
}

// openDrive also returns the request's clean path. The caller closes the session unless
// there is an error.
func (s *Service) openDrive(ctx context.Context, req *api.Request, mode meta.MountMode) (r driveSession, name string, err error) {
	name = req.Query.Get("path")
	if len(name) > meta.MaxPath || strings.Contains(name, "\x00") {
		return r, "", errs.E("", errs.Invalid, "path must have at most 4096 bytes and no NUL", nil)
	}
	if r.access, err = s.Access(ctx, req.Principal, req.Path["driveName"]); err != nil {
		return r, "", err
	}
	if mode == meta.ReadWrite && r.access.Mode != meta.ReadWrite {
		return r, "", errs.E("", errs.Access, "permission denied: the drive's permissions do not give you write access", nil)
	}
	d := r.access.Drive
	token, err := s.Token(req.Principal, d, mode)
	if err != nil {
		return r, "", err
	}
	r.client, err = fuseclient.Open(ctx, fuseclient.Config{
		Link: s.Link, Token: token, Drive: d.Name, Mode: mode, Dir: s.SessionName, MaxDirty: uploadBuffer, Log: slog.New(slog.DiscardHandler),
	})
	r.Tree = pathfs.New(r.client, pathfs.Options{InheritXattrs: true})
	return r, path.Clean("/" + name), err
}

func (r driveSession) close() {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	r.Release()
	_ = r.client.Close(ctx) // writers sync first, and the session expires otherwise
}

// resolve finds a file of the type want, such as meta.ModeDir, within the caller's subtree.
func (r driveSession) resolve(ctx context.Context, name string, want uint32) (meta.Attr, error) {
	if err := r.access.check(name); err != nil {
		return meta.Attr{}, err
	}
	attr, err := r.Resolve(ctx, name)
	if err == nil {
		err = r.CheckType(ctx, name, attr, want)
	}
	return attr, asInvalid(err)
}

// asInvalid gives the errors about a file's type, which have no HTTP status, the status 400.
func asInvalid(err error) error {
	if errs.Is(err, errs.NotDir) || errs.Is(err, errs.IsDir) {
		return errs.E("", errs.Invalid, "", err)
	}
	return err
}
