package console

import (
	"context"
	"fmt"
	"log/slog"
	"path"
	"strings"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// browserSession is the mount point that the file browser's sessions report.
const browserSession = "(console)"

// driveSession lasts for one request, so that an open browser tab holds no leases.
type driveSession struct{ *fuseclient.Client }

// openDrive also returns the request's clean path. The caller closes the session unless
// there is an error.
func (s *Service) openDrive(ctx context.Context, req *api.Request, mode meta.MountMode) (r driveSession, name string, err error) {
	name = req.Query.Get("path")
	if len(name) > meta.MaxPath || strings.Contains(name, "\x00") {
		return r, "", errs.E("", errs.Invalid, "path must have at most 4096 bytes and no NUL", nil)
	}
	d, err := s.FindDrive(ctx, req.Workspace, req.Path["driveName"])
	if err != nil {
		return r, "", err
	}
	token, err := s.Token(d, mode)
	if err != nil {
		return r, "", err
	}
	r.Client, err = fuseclient.Open(ctx, fuseclient.Config{
		Link: s.Storage.Link, Token: token, Drive: d.Name, Mode: mode, Dir: browserSession, NoRing: true, Log: slog.New(slog.DiscardHandler),
	})
	return r, path.Clean("/" + name), err
}

// openPath is openDrive for reading, and resolves the path.
func (s *Service) openPath(ctx context.Context, req *api.Request) (driveSession, meta.Attr, error) {
	r, name, err := s.openDrive(ctx, req, meta.ReadOnly)
	if err != nil {
		return r, meta.Attr{}, err
	}
	attr, err := r.resolve(ctx, name)
	if err != nil {
		r.close()
	}
	return r, attr, err
}

func (r driveSession) close() {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	_ = r.Close(ctx) // writers sync first, and the session expires otherwise
}

func (r driveSession) resolve(ctx context.Context, name string) (attr meta.Attr, err error) {
	attr = r.Root()
	for part := range strings.FieldsFuncSeq(name, func(c rune) bool { return c == '/' }) {
		if !attr.IsDir() {
			return attr, errs.E("", errs.Invalid, fmt.Sprintf("%.300q leads through a file or symbolic link", name), nil)
		}
		if attr, err = r.lookup(ctx, attr.Ino, part); errs.Is(err, errs.NotExist) {
			return attr, errs.E("", errs.NotExist, fmt.Sprintf("%.300q does not exist", name), nil)
		} else if err != nil {
			return attr, err
		}
	}
	return attr, nil
}

func (r driveSession) lookup(ctx context.Context, dir meta.Ino, name string) (meta.Attr, error) {
	entry, err := call[*meta.EntryResult](ctx, r, &meta.Lookup{Parent: dir, Name: name})
	if err != nil {
		return meta.Attr{}, err
	}
	return entry.Attr, nil
}

func call[T meta.Result](ctx context.Context, r driveSession, op meta.Op) (T, error) {
	answer := r.Do(kernel.NewCall(ctx.Done(), 0), op)
	result, ok := answer.Result.(T)
	switch {
	case ctx.Err() != nil:
		return result, errs.E("", errs.Timeout, "the drive did not respond in time", ctx.Err()).WithHint("check `agentdrive status`")
	case answer.Err == nil && !ok:
		return result, errs.E("console.read", errs.Corrupt, fmt.Sprintf("unexpected result %T", answer.Result), nil)
	}
	return result, answer.Err
}
