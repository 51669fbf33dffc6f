package console

import (
	"context"
	"log/slog"
	"path"
	"strings"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/direct"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// browserSession is the mount point that the file browser's sessions report.
const browserSession = "(console)"

// uploadBuffer bounds the memory of one upload.
const uploadBuffer = 32 << 20

// driveSession lasts for one request, so that an open browser tab holds no leases.
type driveSession struct {
	*direct.Scope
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
		Link: s.Storage.Link, Token: token, Drive: d.Name, Mode: mode, Dir: browserSession, MaxDirty: uploadBuffer, Log: slog.New(slog.DiscardHandler),
	})
	r.Scope = direct.New(r.client, meta.Cred{})
	return r, path.Clean("/" + name), err
}

func (r driveSession) close() {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	r.Release()
	_ = r.client.Close(ctx) // writers sync first, and the session expires otherwise
}

// resolve is Resolve within the caller's subtree, with the kinds of errors that have an HTTP status.
func (r driveSession) resolve(ctx context.Context, name string) (meta.Attr, error) {
	if err := r.access.check(name); err != nil {
		return meta.Attr{}, err
	}
	attr, err := r.Resolve(ctx, name)
	if errs.Is(err, errs.NotDir) {
		err = errs.E("", errs.Invalid, "", err)
	}
	return attr, err
}
