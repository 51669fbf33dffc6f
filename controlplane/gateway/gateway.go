// Package gateway is the run plane: it takes requests for what runs in the
// platform and hands them to the service that runs it. See DESIGN.md.
//
// This package is not a supported API.
package gateway

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"log/slog"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/internal/call"
	"agentdrive/controlplane/internal/reach"
	"agentdrive/internal/errs"
	"agentdrive/internal/pathprobe"
)

// Backend answers requests to one kind of workload.
type Backend interface {
	// Serve answers a request to a workload; the path of r is what follows the
	// workload's own URL. An error means that nothing was answered.
	Serve(workspace, name string, w http.ResponseWriter, r *http.Request) error
}

// PublicBackend is a Backend whose workloads may accept anonymous requests. Those
// reach Serve without the header X-Blaxel-Subject-Id.
type PublicBackend interface {
	Public(ctx context.Context, workspace, name string) bool
}

// TriggerBackend is a Backend whose private workloads may have public paths.
type TriggerBackend interface {
	// PublicPath takes the escaped path that follows the workload's own URL.
	PublicPath(ctx context.Context, workspace, name, path string) bool
}

// AliasBackend is a Backend whose workloads may also answer other paths of their workspace.
type AliasBackend interface {
	// Alias returns the workload for an escaped path below the workspace, or "". The
	// request is served as if that path followed the workload's own URL.
	Alias(ctx context.Context, workspace, path string) (name string, err error)
}

// GuardedBackend is a Backend whose workloads can name others that may call them.
type GuardedBackend interface {
	// CheckCaller returns errs.Access unless the workload admits the one at the place caller.
	CheckCaller(ctx context.Context, workspace, name, caller string) error
}

// ServiceBackend is a Backend that stands in for an outside API. It takes a
// credential in the headers that the clients of such APIs use.
type ServiceBackend interface {
	// KeyHeaders lists the headers that may hold a bare credential.
	KeyHeaders() []string
	// Admits reports whether the workload at place may call it with its own identity.
	Admits(place string) bool
}

// Authenticator finds out who sends a request.
type Authenticator interface {
	// Authenticate returns errs.Refused for a credential that is missing or
	// not good, errs.Access for one that has nothing to say in the workspace.
	Authenticate(r *http.Request, workspace string) (identity.Principal, error)
}

// Gateway is an http.Handler for /WORKSPACE/KIND/NAME/... It changes nothing of
// the path behind the name: escapes and doubled slashes mean something there.
type Gateway struct {
	Who Authenticator
	// Backends are the kinds of workloads, by the word in the path such as
	// sandboxes.
	Backends map[string]Backend
	Log      *slog.Logger
	// Observe, if set, is given each admitted request and must call serve once.
	Observe func(c *call.Call, w http.ResponseWriter, r *http.Request, serve http.HandlerFunc)
	// PublicURL is where clients reach the gateway, if the operator has set that.
	PublicURL string

	paths proxyPaths
}

// ServeHTTP implements http.Handler.
func (g *Gateway) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if pathprobe.Answer(w, r) {
		return
	}
	parts, err := g.split(r)
	if err != nil {
		g.Fail(w, err)
		return
	}
	if len(parts) < 3 || parts[0] == "" || parts[2] == "" {
		refuse(w, routeNotFound, "paths are /WORKSPACE/KIND/NAME/...")
		return
	}
	backend := g.Backends[parts[1]]
	if backend == nil && slices.Contains([]string{"agents", "applications", "functions", "jobs", "models"}, parts[1]) {
		refuse(w, notImplemented, api.NotImplemented(parts[1], "").Message)
		return
	}
	if backend == nil {
		refuse(w, routeNotFound, "no such route: /"+parts[1])
		return
	}
	if preflight(r) {
		h := w.Header()
		h.Set("Access-Control-Allow-Origin", "*")
		h.Set("Access-Control-Allow-Methods", "*")
		h.Set("Access-Control-Allow-Headers", "*, Authorization")
		w.WriteHeader(http.StatusNoContent)
		return
	}
	service, isService := backend.(ServiceBackend)
	if isService {
		r = withBearer(r, service.KeyHeaders())
	}
	who, err := g.Who.Authenticate(r, parts[0])
	if target := parts[1] + "/" + parts[2]; err == nil && !who.MayCall(target) && !(isService && service.Admits(who.Place)) {
		err = reach.Refusal(who.Place, target)
		if guarded, ok := backend.(GuardedBackend); ok {
			err = guarded.CheckCaller(r.Context(), parts[0], parts[2], who.Place)
		}
	}
	rest := "/"
	if len(parts) == 4 {
		rest += parts[3]
	}
	triggers, hasTriggers := backend.(TriggerBackend)
	anonymous, foreign := err != nil, errs.Is(err, errs.Refused)
	switch public, ok := backend.(PublicBackend); {
	case !anonymous, ok && public.Public(r.Context(), parts[0], parts[2]):
	case hasTriggers && triggers.PublicPath(r.Context(), parts[0], parts[2], rest):
	case foreign && identity.Credential(r) != "":
		refuse(w, notKnown, api.PublicText(err))
		return
	default:
		g.Fail(w, err)
		return
	}
	inner, err := forward(r, rest, foreign)
	if err != nil {
		refuse(w, badRequest, "invalid path: "+err.Error())
		return
	}
	if parts[1] == "sandboxes" {
		g.markPaths(inner)
	}
	inner.Header.Set("X-Blaxel-Subject-Id", who.ID)
	inner.Header.Set("X-Blaxel-Subject-Type", string(who.Kind))
	if anonymous {
		inner.Header.Del("X-Blaxel-Subject-Id")
		inner.Header.Del("X-Blaxel-Subject-Type")
	}
	if inner.Header.Get("X-Request-Id") == "" {
		inner.Header.Set("X-Request-Id", rand.Text())
	}
	c := &call.Call{Workspace: parts[0], Kind: parts[1], Name: parts[2]}
	if !anonymous {
		c.Caller = who
	}
	serve := func(w http.ResponseWriter, r *http.Request) {
		if c.Err = backend.Serve(c.Workspace, c.Name, w, r); c.Err != nil {
			g.Fail(w, c.Err)
		}
	}
	inner = inner.WithContext(call.With(inner.Context(), c))
	if g.Observe != nil {
		g.Observe(c, w, inner, serve)
	} else {
		serve(w, inner)
	}
}

// split returns the workspace, kind, name and rest of r's path, as far as it has them.
func (g *Gateway) split(r *http.Request) ([]string, error) {
	whole := strings.TrimPrefix(r.URL.EscapedPath(), "/")
	workspace, path, _ := strings.Cut(whole, "/")
	for kind, backend := range g.Backends {
		if aliases, ok := backend.(AliasBackend); ok && path != "" {
			if name, err := aliases.Alias(r.Context(), workspace, path); name != "" || err != nil {
				return []string{workspace, kind, name, path}, err
			}
		}
	}
	return strings.SplitN(whole, "/", 4), nil
}

// withBearer takes the credential from one of the headers, unless r has another.
func withBearer(r *http.Request, headers []string) *http.Request {
	for _, name := range headers {
		if key := r.Header.Get(name); key != "" && identity.Credential(r) == "" {
			r = r.Clone(r.Context())
			r.Header.Set("Authorization", "Bearer "+key)
			r.Header.Del(name)
		}
	}
	return r
}

// preflight tells whether a browser asks, on behalf of a page of another origin, if it
// may send a request. It sends no credential with that; the request itself needs one,
// and browsers add none that the page does not know.
func preflight(r *http.Request) bool {
	return r.Method == http.MethodOptions && r.Header.Get("Access-Control-Request-Method") != "" && identity.Credential(r) == ""
}

// forward is r with another path, escaped as given, and without the credential
// that the gateway has used: what runs behind it need not see that. Others stay,
// they are meant for a program in the workload, as is a foreign one that the
// gateway did not recognize.
func forward(r *http.Request, path string, foreign bool) (*http.Request, error) {
	plain, err := url.PathUnescape(path)
	if err != nil {
		return nil, err
	}
	out := r.Clone(r.Context())
	out.URL.Path, out.URL.RawPath = plain, path
	switch h := out.Header; {
	case h.Get("X-Blaxel-Authorization") != "":
		h.Del("X-Blaxel-Authorization")
	case foreign:
	case h.Get("Authorization") != "":
		h.Del("Authorization")
	default:
		out.URL.RawQuery = withoutToken(out.URL.RawQuery)
	}
	out.RequestURI = out.URL.RequestURI()
	return out, nil
}

// withoutToken takes the parameter token out of a query and leaves the rest as
// it is written.
func withoutToken(query string) string {
	kept := slices.DeleteFunc(strings.Split(query, "&"), func(pair string) bool {
		return pair == "token" || strings.HasPrefix(pair, "token=")
	})
	return strings.Join(kept, "&")
}

// problem is a way to refuse a request, as clients know it.
type problem struct {
	status    int
	code      string
	retryable bool
	action    string
}

var (
	routeNotFound    = problem{http.StatusNotFound, "ROUTE_NOT_FOUND", false, "check the URL"}
	workloadNotFound = problem{http.StatusNotFound, "WORKLOAD_NOT_FOUND", false, "create it, or check its name and workspace"}
	unavailable      = problem{http.StatusNotFound, "WORKLOAD_UNAVAILABLE", true, "try again, or look at its status and events"}
	unauthenticated  = problem{http.StatusUnauthorized, "AUTHENTICATION_REQUIRED", false, "send an API key or a token"}
	notKnown         = problem{http.StatusUnauthorized, "AUTHENTICATION_FAILED", false, "send another API key, or a new token"}
	forbidden        = problem{http.StatusForbidden, "FORBIDDEN", false, "use a credential of this workspace"}
	badRequest       = problem{http.StatusBadRequest, "BAD_REQUEST", false, "correct the request"}
	notImplemented   = problem{http.StatusNotImplemented, "NOT_IMPLEMENTED", false, "run the workload in a sandbox"}
	overloaded       = problem{http.StatusTooManyRequests, "TOO_MANY_REQUESTS", true, "try again later"}
	broken           = problem{http.StatusBadGateway, "INTERNAL_ERROR", true, "try again"}
)

// Fail responds with err in the form of the gateway's errors.
func (g *Gateway) Fail(w http.ResponseWriter, err error) {
	if r, ok := errors.AsType[*call.Refusal](err); ok {
		if r.RetryAfter > 0 {
			w.Header().Set("Retry-After", strconv.Itoa(int(math.Ceil(r.RetryAfter.Seconds()))))
		}
		w.Header().Set("X-Should-Retry", strconv.FormatBool(r.Retryable)) // read by the OpenAI and Anthropic clients
		refuse(w, problem{r.Status, r.Code, r.Retryable, r.Action}, r.Message)
		return
	}
	p := broken
	switch errs.KindOf(err) {
	case errs.NotExist:
		p = workloadNotFound
	case errs.Unavailable, errs.Timeout, errs.Canceled:
		p = unavailable
	case errs.Invalid:
		p = badRequest
	case errs.Busy:
		p = overloaded
	case errs.Refused:
		p = unauthenticated
	case errs.Access, errs.Permission:
		p = forbidden
	default:
		g.Log.Error("request failed", "err", err)
	}
	refuse(w, p, api.PublicText(err))
}

// refuse answers in the form that clients know as the gateway's own, so that
// they do not take it for an answer of the workload.
func refuse(w http.ResponseWriter, p problem, message string) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Access-Control-Allow-Origin", "*")
	w.Header().Set("X-Blaxel-Source", "platform")
	w.Header().Set("X-Blaxel-Error-Code", p.code)
	w.WriteHeader(p.status)
	// Whoever does not read the answer has gone.
	_ = json.NewEncoder(w).Encode(map[string]any{"error": map[string]any{
		"code": p.code, "message": message, "origin": "platform", "retryable": p.retryable, "action": p.action,
		"status": p.status, "timestamp": time.Now().UTC().Format(time.RFC3339),
	}})
}
