package api

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"reflect"
	"runtime/debug"
	"strings"
	"time"

	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/internal/reach"
	"agentdrive/internal/errs"
	"agentdrive/internal/obs"
)

// Versions of the protocol, by the header Blaxel-Version. Without it a client
// is of the first.
const (
	versionHeader = "Blaxel-Version"
	versionArrays = "2026-04-16" // lists are arrays
	versionPages  = "2026-04-28" // lists are {data, meta}
)

// Options are what a Server is made of.
type Options struct {
	Who     Authenticator
	Log     *slog.Logger  // nil: none
	Metrics *obs.Registry // nil: none
	// Mounts tells the metrics of the drives in this host's sandboxes; nil:
	// there are none.
	Mounts  func(context.Context) ([]obs.Sample, error)
	Version string // of the program, for the document
	// Sandbox has the routes that each sandbox serves at its own URL. They only go
	// into the document, and have no Do.
	Sandbox []Route
}

// Server serves the routes of services below /v0, with their OpenAPI document
// at /v0/openapi.json, and metrics for administrators. Safe for concurrent use.
type Server struct {
	Options
	routes   router
	document []byte
	rejected *obs.Counter
}

// New makes a server of services. An error is a mistake in their routes.
func New(o Options, services ...Service) (*Server, error) {
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	if o.Metrics == nil {
		o.Metrics = obs.NewRegistry()
	}
	s := &Server{Options: o, routes: router{bySize: map[int][]*endpoint{}}}
	s.rejected = o.Metrics.Counter("agentdrive_api_unrouted_total", "Requests to paths that do not exist")
	schemas := newSchemas()
	var all []*endpoint
	for _, service := range services {
		for _, r := range service.Routes() {
			e := &endpoint{Route: r, metrics: newEndpointMetrics(o.Metrics, r.ID)}
			if err := schemas.describe(e); err != nil {
				return nil, err
			}
			if err := s.routes.add(e); err != nil {
				return nil, err
			}
			all = append(all, e)
		}
	}
	var err error
	s.document, err = document(o, schemas, all)
	return s, err
}

// ServeHTTP implements http.Handler.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	id := r.Header.Get("X-Request-Id")
	if id == "" || len(id) > 64 {
		id = strings.ToLower(rand.Text()[:16])
	}
	h := w.Header()
	h.Set("X-Request-Id", id)
	h.Set("Cache-Control", "no-store")
	h.Set("Access-Control-Allow-Origin", "*")
	h.Set("Access-Control-Expose-Headers", "*")
	log := s.Log.With("request", id, "method", r.Method, "path", r.URL.Path)

	method := r.Method
	if method == http.MethodHead {
		method = http.MethodGet
	}
	if r.URL.Path == prefix+"/openapi.json" && method == http.MethodGet {
		writeJSON(w, http.StatusOK, s.document)
		return
	}
	if (r.URL.Path == "/metrics" || r.URL.Path == "/metrics/mounts" && s.Mounts != nil) && method == http.MethodGet {
		s.serveMetrics(w, r)
		return
	}
	e, params, methods := s.routes.find(method, r.URL.EscapedPath())
	switch {
	case e == nil && method != http.MethodOptions && missingFeature(r.URL.Path) != "":
		s.rejected.Inc()
		NotImplemented(missingFeature(r.URL.Path), "").write(w)
	case len(methods) == 0:
		s.rejected.Inc()
		(&Problem{Status: http.StatusNotFound, Message: "no such route: " + r.URL.Path}).write(w)
	case method == http.MethodOptions:
		h.Set("Allow", allowed(methods))
		h.Set("Access-Control-Allow-Methods", allowed(methods))
		h.Set("Access-Control-Allow-Headers", "Authorization, *")
		h.Set("Access-Control-Max-Age", "86400")
		w.WriteHeader(http.StatusNoContent)
	case e == nil:
		h.Set("Allow", allowed(methods))
		(&Problem{Status: http.StatusMethodNotAllowed, Message: r.URL.Path + " supports only " + allowed(methods)}).write(w)
	default:
		s.serve(w, r, e, params, log)
	}
}

// serve answers a request to an endpoint.
func (s *Server) serve(w http.ResponseWriter, r *http.Request, e *endpoint, params map[string]string, log *slog.Logger) {
	start, status := time.Now(), http.StatusOK
	answer, err := s.answer(w, r, e, params)
	if _, cut := err.(cutOff); cut {
		e.metrics.done(status, time.Since(start))
		log.Warn("the response was cut off", "operation", e.ID, "error", err)
		panic(http.ErrAbortHandler) // the client must not take a cut response for a whole one
	}
	if err != nil {
		p := problemOf(err)
		status = p.Status
		p.write(w)
	} else if _, empty := e.Reply.(NoContent); empty {
		status = http.StatusNoContent
		w.Header().Del("Content-Type")
		w.WriteHeader(status)
	} else if _, sent := e.Reply.(Stream); !sent {
		write(w, status, answer)
	}
	took := time.Since(start)
	e.metrics.done(status, took)
	level := slog.LevelDebug
	if status >= 500 && status != http.StatusNotImplemented {
		level = slog.LevelError
	}
	log.Log(r.Context(), level, "request", "operation", e.ID, "status", status, "took", took, "error", err)
}

// answer does what the endpoint does and returns its JSON. A panic in a service
// ends the request only.
func (s *Server) answer(w http.ResponseWriter, r *http.Request, e *endpoint, params map[string]string) (text []byte, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = errs.E("api."+e.ID, errs.Other, fmt.Sprintf("panic: %v\n%s", p, debug.Stack()), nil)
		}
	}()
	old, err := version(r.Header.Get(versionHeader))
	if err != nil {
		return nil, err
	}
	h := w.Header()
	req := &Request{Path: params, Query: r.URL.Query(), Header: h, Base: base(r), HTTP: r, writer: w}
	if e.Access != Public {
		if err := s.identify(req, e.Route); err != nil {
			return nil, err
		}
	}
	if err := e.read(req); err != nil {
		return nil, err
	}
	if old && req.Query.Get("limit") == "" {
		req.List.Limit = arrayLimit
	}
	reply, err := e.Do(r.Context(), req)
	if err != nil {
		return nil, err
	}
	if err := e.checkReply(reply); err != nil {
		return nil, err
	}
	if l, ok := reply.(List); ok {
		if reply, err = l.envelope(listOf(req.Workspace, req.Query), old); err != nil {
			return nil, err
		}
	}
	if stream, ok := reply.(Stream); ok {
		return nil, stream.send(w)
	}
	if page, ok := reply.(HTML); ok {
		h.Set("Content-Type", "text/html; charset=utf-8")
		h.Set("Content-Security-Policy", "default-src 'none'; style-src 'unsafe-inline'; form-action 'self'; frame-ancestors 'none'")
		return []byte(page), nil
	}
	if plain, ok := reply.(Text); ok {
		h.Set("Content-Type", "text/plain; charset=utf-8")
		h.Set("X-Content-Type-Options", "nosniff") // it may be a user's HTML
		return []byte(plain), nil
	}
	h.Set("Content-Type", "application/json")
	return encode(reply)
}

// encode is JSON without escapes for HTML; a list of nothing is [].
func encode(reply any) ([]byte, error) {
	if v := reflect.ValueOf(reply); v.Kind() == reflect.Slice && v.IsNil() {
		return []byte("[]"), nil
	}
	var text bytes.Buffer
	enc := json.NewEncoder(&text)
	enc.SetEscapeHTML(false)
	err := enc.Encode(reply)
	return text.Bytes(), err
}

// version tells whether a client wants lists as arrays. Versions are dates.
// Clients newer than this server get what the newest version it knows says: the
// protocol has only grown since.
func version(v string) (old bool, err error) {
	if v == "" || v == versionArrays {
		return true, nil
	}
	if _, err := time.Parse(time.DateOnly, v); err == nil && v >= versionPages {
		return false, nil
	}
	message := fmt.Sprintf("unsupported %s %.40q; use %s, or %s or later", versionHeader, v, versionArrays, versionPages)
	return false, &Problem{Status: http.StatusBadRequest, Message: message, Fields: map[string]any{"error": "invalid_api_version"}}
}

// identify fills in who asks, and for which workspace.
func (s *Server) identify(req *Request, e Route) error {
	workspace := req.HTTP.Header.Get("X-Blaxel-Workspace")
	if workspace == "" {
		workspace = req.Query.Get("workspace")
	}
	who, err := s.Who.Authenticate(req.HTTP, workspace)
	if err != nil {
		return err
	}
	if e.Access == Deployed {
		kinds, _, _ := strings.Cut(e.Path[1:], "/")
		if target := kinds + "/" + req.Path["name"]; !who.MayCall(target) {
			return reach.Refusal(who.Place, target)
		}
	} else if e.Access != Workload && who.Role == identity.RoleWorkload {
		return errs.E("", errs.Access, "a program in "+who.Place+" needs an API key for this operation: set BL_API_KEY in its environment", nil)
	}
	if e.Access == Admin && who.Role != identity.RoleAdmin {
		return errs.E("", errs.Access, "only administrators of workspace "+who.Workspace+" may do this", nil)
	}
	req.Principal, req.Workspace = who, who.Workspace
	return nil
}

// base is the scheme and host under which a client reached us, perhaps through
// a proxy that ends TLS.
func base(r *http.Request) string {
	if r.TLS != nil || r.Header.Get("X-Forwarded-Proto") == "https" {
		return "https://" + r.Host
	}
	return "http://" + r.Host
}

// read checks the parameters and the body of a request.
func (e *endpoint) read(req *Request) error {
	if e.Access != Public { // OAuth requires that unknown parameters be ignored
		if err := e.rejectUnknownParams(req.Query); err != nil {
			return err
		}
	}
	if err := checkParams(e.Query, req.Query); err != nil {
		return err
	}
	if e.Paged == Pages {
		if err := checkParams(pageParams, req.Query); err != nil {
			return err
		}
		var err error
		if req.List, err = readQuery(req.Workspace, req.Query, e.Query); err != nil {
			return err
		}
	}
	if !e.hasJSONBody() {
		return nil
	}
	var err error
	req.Body, err = e.checks.read(req)
	return err
}

// checkReply tells whether a service returned what it declared.
func (e *endpoint) checkReply(reply any) error {
	want, got := reflect.TypeOf(e.Reply), reflect.TypeOf(reply)
	if got != nil && got.Kind() == reflect.Pointer {
		got = got.Elem()
	}
	if l, ok := reply.(List); ok && e.Paged == Pages {
		got = reflect.TypeOf(l.items)
	}
	if e.Paged != NotPaged && got != nil && got.Kind() == reflect.Slice {
		got = got.Elem()
	}
	if want != got {
		return errs.E("api."+e.ID, errs.Other, fmt.Sprintf("the service returned %T instead of %v", reply, want), nil)
	}
	return nil
}
