// Package api is the edge of the control plane: it turns the routes that
// services declare into an HTTP server and into the OpenAPI document, and does
// for all of them what is the same: identity, versions, validation, pages and
// errors.
//
// This package is not a supported API.
package api

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"time"

	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/kernel"
)

// Route is one operation of the REST API. Its types are its documentation:
// schemas are made from their fields and tags (json, doc, required, readOnly,
// enum, pattern, patternDescription, minimum, maximum, minLength, maxLength,
// minItems, maxItems).
type Route struct {
	Method string
	Path   string // below /v0, such as /drives/{name}; a {name} is one segment
	ID     string // operation id, such as GetDrive
	Doc    string // one sentence
	Access Access
	// Root serves the path without /v0, too.
	Root  bool
	Query []Param
	// Body is a zero value of the type that the request carries; nil: none.
	// Read-only and null fields are dropped before Do sees it. Unknown fields
	// and query parameters are errors, except on Public routes.
	Body any
	// Reply is a zero value of what Do returns. For a route with Paged it is
	// one element.
	Reply any
	Paged Paging
	// Conflict is a zero value of the body of status 409, if that has more fields
	// than Failure. It only goes into the document.
	Conflict any
	// Do returns a Reply, or a pointer to one; with BareArray a slice of them,
	// with Pages what ListOf returns. Errors are a Problem or get their status
	// by kind.
	Do func(ctx context.Context, r *Request) (any, error)
}

// HTML is a Reply that is a page for a browser.
type HTML string

// Text is a Reply that is plain text.
type Text string

// Bytes is a Body of any content and size, which Do reads from Request.HTTP.
type Bytes struct{}

// FileForm is like Bytes, for a multipart form with the field "file".
type FileForm struct{}

// NoContent is a Reply with status 204 and no body.
type NoContent struct{}

// Access says who may use a route.
type Access int

// The levels of access.
const (
	Member   Access = iota // anybody in the workspace
	Admin                  // administrators of the workspace
	Public                 // everybody, without a credential
	Workload               // like Member, and what runs in the workspace
	Deployed               // like Member, and workloads that may call the one at /KINDs/{name}
)

// Paging is the form in which a list is answered.
type Paging int

// The forms of a list.
const (
	NotPaged  Paging = iota // the reply as it is
	BareArray               // always an array
	Pages                   // {data, meta}, or an array for clients of older versions
)

// Param is a parameter in the query. Those of pages (cursor, limit, sort, q,
// anchor) need no declaration; status and externalId do, and are then part of
// Request.List.
type Param struct {
	Name, Doc string
	// Enum lists the values it may have, in any case; Many allows several of
	// them, separated by commas. nil: anything.
	Enum []string
	Many bool
	// These go only into the document, and Do checks them. Repeated means that the
	// parameter may be given several times.
	Integer, Required, Repeated bool
}

// Request is a request that was checked.
type Request struct {
	Principal identity.Principal
	Workspace string
	Path      map[string]string // decoded parameters of the path
	Query     url.Values
	List      kernel.Query  // with Pages: the part of the list that is wanted
	Body      any           // a pointer to the type of Route.Body
	Header    http.Header   // of the answer
	Base      string        // scheme and host under which the client reached us
	HTTP      *http.Request // as it came; its body is consumed, unless that is Bytes

	sent   json.RawMessage
	writer http.ResponseWriter
}

// SetWriteDeadline makes writes of the answer fail from a time on.
func (r *Request) SetWriteDeadline(t time.Time) {
	_ = http.NewResponseController(r.writer).SetWriteDeadline(t) // only test recorders lack deadlines
}

// List is a part of a list, ready to be answered.
type List struct {
	items any // a slice
	next  *kernel.Position
	total int
}

// ListOf makes the answer of a list from a page, with render for each resource.
func ListOf[S, T, R any](page kernel.Page[S, T], render func(*kernel.Resource[S, T]) R) List {
	items := make([]R, 0, len(page.Items))
	for _, r := range page.Items {
		items = append(items, render(r))
	}
	return List{items: items, next: page.Next, total: page.Total}
}

// Service is what a folder of the control plane offers to the API.
type Service interface {
	Routes() []Route
}

// Authenticator finds out who sends a request.
type Authenticator interface {
	// Authenticate returns errs.Refused for a credential that is missing or not
	// good, errs.Access for one that has nothing to say in the workspace. ""
	// is the workspace of the credential.
	Authenticate(r *http.Request, workspace string) (identity.Principal, error)
}
