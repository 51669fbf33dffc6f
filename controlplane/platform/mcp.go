package platform

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"net/http"
	"regexp"
	"time"

	"github.com/modelcontextprotocol/go-sdk/mcp"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/drivemcp"
	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/internal/keepalive"
	"agentdrive/controlplane/internal/service/drive"
	"agentdrive/fuseclient"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

var mcpPath = regexp.MustCompile(`^/v0/drives/([^/]+)/mcp/?$`)

// mcpSessionHeader is repeated by clients, and only tells their changes apart.
const mcpSessionHeader = "Mcp-Session-Id"

// withMCP serves each drive as an MCP server. It keeps no MCP sessions, so credentials
// and permissions are checked at each request.
func (p *Platform) withMCP(next http.Handler) http.Handler {
	if p.Console == nil {
		return next
	}
	schemas, origins := mcp.NewSchemaCache(), http.NewCrossOriginProtection()
	options := &mcp.StreamableHTTPOptions{
		Stateless: true, JSONResponse: true, MaxRequestBodyBytes: drivemcp.MaxMessage, PropagateRequestCancellation: true,
		DisableLocalhostProtection: true, // every request has a credential, and a proxy on this host may keep the Host header
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		match := mcpPath.FindStringSubmatch(r.URL.Path)
		if match == nil || r.Method == http.MethodOptions || match[1] == "by-external-id" && r.Method != http.MethodPost {
			next.ServeHTTP(w, r)
			return
		}
		if origins.Check(r) != nil { // MCP requires this, so that a web page cannot use its visitor's servers
			api.WriteError(w, errs.E("", errs.Access, "a page of another origin may not use this MCP server; connect without the header Origin", nil))
			return
		}
		config, err := p.mcpConfig(r, match[1])
		if err != nil {
			api.WriteError(w, err)
			return
		}
		if r.Header.Get(mcpSessionHeader) == "" {
			w.Header().Set(mcpSessionHeader, rand.Text())
		}
		config.Schemas = schemas
		server := drivemcp.NewServer(config)
		keepalive.JSON(mcp.NewStreamableHTTPHandler(func(*http.Request) *mcp.Server { return server }, options)).ServeHTTP(w, r)
	})
}

// mcpConfig describes a drive as the sender of a request may use it.
func (p *Platform) mcpConfig(r *http.Request, name string) (c drivemcp.Config, _ error) {
	query := r.URL.Query()
	who, err := p.Directory.Authenticate(r, cmp.Or(r.Header.Get("X-Blaxel-Workspace"), query.Get("workspace")))
	if err != nil {
		return c, err
	}
	for key := range query {
		if key != "workspace" && key != "token" && key != "as" {
			return c, errs.E("", errs.Invalid, fmt.Sprintf("unknown query parameter %.40q; the drive's permissions set the path and mode", key), nil)
		}
	}
	named, session := query.Get("as"), r.Header.Get(mcpSessionHeader)
	digest := sha256.Sum256([]byte(cmp.Or(session, rand.Text())))
	actor := cmp.Or(named, fmt.Sprintf("mcp-%x", digest[:5]))
	if task := drive.Actor(who); task != "" {
		actor = task + ":" + actor
	}
	if err := meta.CheckActor(actor); err != nil {
		return c, err
	}
	user := mcpUser{p: p, who: who}
	if named != "" {
		user.named = actor
	}
	c = drivemcp.Config{Version: p.Version, Session: user.session, Meta: p.drives.Meta, Find: user.find, Author: drive.Author(who), Log: p.Log}
	c.Actor, c.Anonymous = actor, named == "" && session == ""
	c.Fork = func(ctx context.Context, snapshot, name string) error {
		_, err := drive.ForkAs(ctx, p.drives, who, c.Drive.Info, drive.DriveFork{TargetName: name, SnapshotID: snapshot})
		return err
	}
	c.Drive, err = user.find(r.Context(), name)
	return c, err
}

// mcpUser has the access to drives that it has through S3.
type mcpUser struct {
	p     *Platform
	who   identity.Principal
	named string // the actor, if the caller has chosen it
}

func (u mcpUser) find(ctx context.Context, name string) (drivemcp.Drive, error) {
	a, err := u.p.drives.OpenBucket(ctx, drive.S3Caller{Principal: u.who}, name)
	return drivemcp.Drive{Name: a.Name, Info: a.Drive, Path: a.Path, Mode: a.Mode}, err
}

// session uses a token with only the caller's subtree and mode, so the servers enforce both.
func (u mcpUser) session(ctx context.Context, d drivemcp.Drive, use func(*fuseclient.Client) error) error {
	token, err := drive.IssueAs(u.p.Tokens, u.who, d.Info, d.Path, d.Mode, u.who.ID)
	if err != nil {
		return err
	}
	client, err := fuseclient.Open(ctx, fuseclient.Config{
		Link: u.p.Console.Link, Token: token, Drive: d.Name, Mode: d.Mode, CreatePath: d.Mode != meta.ReadOnly,
		NoLeases: true, Dir: "(mcp)", Actor: u.named, Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		return err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		defer cancel()
		_ = client.Close(ctx) // it buffers nothing, and will expire
	}()
	return use(client)
}
