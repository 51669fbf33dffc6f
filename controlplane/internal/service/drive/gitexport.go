package drive

import (
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/transfer"
	"agentdrive/internal/errs"
	"agentdrive/internal/gitrepo"
	"agentdrive/metaserver/meta"
)

const (
	// maxGitExports bounds the memory of exports. Further requests wait.
	maxGitExports = 4
	// maxExportTime frees the turn of a client that has stopped reading.
	maxExportTime = 15 * time.Minute
	openTimeout   = 30 * time.Second
)

// GitExport asks for the commits and the uncommitted work of a repository.
type GitExport struct {
	Path     string   `json:"path,omitempty" doc:"The top of the working tree; the default is the caller's subtree"`
	Have     []string `json:"have,omitempty" maxItems:"20000" doc:"Objects that the caller has, with all that they refer to"`
	Exclude  string   `json:"exclude,omitempty" doc:"Further patterns to ignore, as the text of a .gitignore"`
	AutoCRLF string   `json:"autocrlf,omitempty" doc:"The caller's core.autocrlf, which applies unless the repository sets its own"`
}

func (s *Service) gitRoutes() []api.Route {
	if s.Link == nil {
		return nil
	}
	turns := make(chan struct{}, maxGitExports)
	return []api.Route{{
		Method: http.MethodPost, Path: "/drives/{driveName}/git-export", ID: "ExportDriveToGit", Access: api.Workload,
		Doc:  "Get the commits and uncommitted work of a drive, or of NAME@SNAPSHOT, as one line of JSON and then a pack for git index-pack.",
		Body: GitExport{}, Reply: api.Stream(nil),
		Do: func(ctx context.Context, req *api.Request) (any, error) { return s.exportGit(ctx, req, turns) },
	}}
}

func (s *Service) exportGit(ctx context.Context, req *api.Request, turns chan struct{}) (api.Stream, error) {
	body := req.Body.(*GitExport)
	r, version, err := s.openVersion(ctx, req, req.Path["driveName"], toUseFiles)
	if err != nil {
		return nil, err
	}
	subtree, dir := meta.RawPath(""), meta.RawPath(body.Path)
	if err := s.confine(ctx, req, r, toRead, &subtree, &dir); err != nil {
		return nil, err
	}
	d, err := s.Cluster.Find(ctx, version) // a snapshot has its own ID, and the token decides what the session shows
	if err != nil {
		return nil, err
	}
	token, err := IssueAs(s.Tokens, req.Principal, d, string(subtree), meta.ReadOnly, "git-export")
	if err != nil {
		return nil, err
	}
	session := fuseclient.Config{
		Link: s.Link, Token: token, Drive: version, Path: string(subtree), Mode: meta.ReadOnly, Dir: "(branch)", Log: slog.New(slog.DiscardHandler),
	}
	return func(w io.Writer) error {
		select {
		case turns <- struct{}{}:
			defer func() { <-turns }()
		case <-ctx.Done():
			return ctx.Err()
		}
		ctx, cancel := context.WithTimeout(ctx, maxExportTime)
		defer cancel()
		req.SetWriteDeadline(time.Now().Add(maxExportTime))
		err := writeGitExport(ctx, session, gitrepo.Request{Dir: string(dir), Have: body.Have, Exclude: body.Exclude, AutoCRLF: body.AutoCRLF}, w)
		if errs.Is(err, errs.NotDir) { // has no HTTP status
			return errs.E("", errs.Invalid, "", err)
		}
		return err
	}, nil
}

// writeGitExport uses a session that ends at the caller's subtree, so a .git file cannot lead out of it.
func writeGitExport(ctx context.Context, session fuseclient.Config, req gitrepo.Request, w io.Writer) error {
	opening, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	client, err := fuseclient.Open(opening, session)
	if err != nil {
		return err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		defer cancel()
		_ = client.Close(ctx) // otherwise the session expires
	}()
	x, err := transfer.Drive{Client: client, Subtree: session.Path}.ExportGit(ctx, req)
	if err != nil {
		return err
	}
	defer x.Close()
	if err := json.NewEncoder(w).Encode(x.Summary); err != nil || x.Objects == 0 {
		return err
	}
	return x.WritePack(ctx, w)
}
