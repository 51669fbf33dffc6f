// Package apitest lets services be tested through the API: every answer is
// checked against the OpenAPI document that the routes make.
//
// This package is not a supported API.
package apitest

import (
	"bytes"
	"encoding/json"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"
	"github.com/getkin/kin-openapi/openapi3filter"
	"github.com/getkin/kin-openapi/routers"
	"github.com/getkin/kin-openapi/routers/legacy"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/identity"
)

// As is an authenticator for which every request comes from one principal, in
// the workspace that it names.
type As identity.Principal

// Authenticate implements api.Authenticator.
func (a As) Authenticate(_ *http.Request, workspace string) (identity.Principal, error) {
	p := identity.Principal(a)
	if workspace != "" {
		p.Workspace = workspace
	}
	return p, nil
}

// Admin is an administrator of workspace w.
var Admin = As{Kind: identity.User, ID: "u1", Name: "ann@example.org", Workspace: "w", Role: identity.RoleAdmin}

// Client sends requests to a server in this process. Safe for concurrent use.
type Client struct {
	t      testing.TB
	server *api.Server
	routes routers.Router
}

// New makes a client of services, and checks their document.
func New(t testing.TB, who api.Authenticator, services ...api.Service) *Client {
	t.Helper()
	server, err := api.New(api.Options{Who: who}, services...)
	if err != nil {
		t.Fatal(err)
	}
	c := &Client{t: t, server: server}
	if c.routes, err = routesOf(c.send(http.MethodGet, "/v0/openapi.json", nil, nil).Body.String()); err != nil {
		t.Fatalf("the OpenAPI document is wrong: %v", err)
	}
	return c
}

// checked has the routes of documents that were found right: tests make many
// clients of the same services, and a check takes long.
var checked sync.Map // of string to routers.Router

func routesOf(document string) (routers.Router, error) {
	if r, ok := checked.Load(document); ok {
		return r.(routers.Router), nil
	}
	doc, err := openapi3.NewLoader().LoadFromData([]byte(document))
	if err != nil {
		return nil, err
	}
	r, err := legacy.NewRouter(doc) // checks it, too
	if err == nil {
		checked.Store(document, r)
	}
	return r, err
}

// Answer is what came back.
type Answer struct {
	Status int
	Header http.Header
	Body   []byte
}

// JSON decodes the answer's body.
func (a Answer) JSON(t testing.TB) map[string]any {
	t.Helper()
	var v map[string]any
	if err := json.Unmarshal(a.Body, &v); err != nil {
		t.Fatalf("%s: %v", a.Body, err)
	}
	return v
}

// Do sends a request. body is JSON as a string, or anything that becomes JSON;
// nil is none. headers are names, each followed by its value; without any, the
// request has the version of today's clients.
func (c *Client) Do(method, path string, body any, headers ...string) Answer {
	c.t.Helper()
	text, err := json.Marshal(body)
	if s, ok := body.(string); ok {
		text, err = []byte(s), nil
	}
	if err != nil {
		c.t.Fatal(err)
	}
	if body == nil {
		text = nil
	}
	h := http.Header{"Blaxel-Version": {"2026-04-28"}}
	for i := 0; i+1 < len(headers); i += 2 {
		h.Set(headers[i], headers[i+1])
	}
	got := c.send(method, path, text, h)
	c.check(method, path, h, got)
	return Answer{got.Code, got.Header(), got.Body.Bytes()}
}

func (c *Client) send(method, path string, body []byte, h http.Header) *httptest.ResponseRecorder {
	r := httptest.NewRequestWithContext(c.t.Context(), method, path, bytes.NewReader(body))
	maps.Copy(r.Header, h)
	w := httptest.NewRecorder()
	c.server.ServeHTTP(w, r)
	return w
}

// check compares an answer with the schema that the document has for it.
func (c *Client) check(method, path string, h http.Header, got *httptest.ResponseRecorder) {
	c.t.Helper()
	if method == http.MethodHead || method == http.MethodOptions || got.Code == http.StatusNoContent {
		return
	}
	if strings.HasPrefix(got.Header().Get("Content-Type"), "text/") {
		return
	}
	if got.Header().Get("Content-Type") != "application/json" || !json.Valid(got.Body.Bytes()) {
		c.t.Errorf("%s %s: no JSON: %q", method, path, got.Body)
	}
	r := httptest.NewRequestWithContext(c.t.Context(), method, path, nil)
	r.Header = h
	route, params, err := c.routes.FindRoute(r)
	if err != nil {
		return // such as a path that does not exist
	}
	err = openapi3filter.ValidateResponse(c.t.Context(), (&openapi3filter.ResponseValidationInput{
		RequestValidationInput: &openapi3filter.RequestValidationInput{Request: r, PathParams: params, Route: route},
		Status:                 got.Code, Header: got.Header(),
	}).SetBodyBytes(got.Body.Bytes()))
	if err != nil {
		c.t.Errorf("%s %s: the answer is not what the document says: %v", method, path, err)
	}
}
