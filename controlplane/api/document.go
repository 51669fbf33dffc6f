package api

import (
	"cmp"
	"encoding/json"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/danielgtaylor/huma/v2"

	"agentdrive/internal/errs"
)

// Failure is the common part of all errors, for the document.
type Failure struct {
	Error   string `json:"error" required:"true" doc:"What is wrong and what to do about it"`
	Message string `json:"message" required:"true" doc:"The same"`
	Code    any    `json:"code" required:"true" doc:"The HTTP status, or a word for programs"`
	Status  int    `json:"status_code,omitempty" doc:"The HTTP status where code is a word"`
}

// sandboxFailure is an error at a sandbox's URL.
type sandboxFailure struct {
	Error any    `json:"error" required:"true" doc:"A text from the sandbox, or from the gateway an object with code, message and retryable"`
	Code  string `json:"code,omitempty"`
}

// sandboxServer replaces the document's server for the routes of a sandbox.
var sandboxServer = &huma.Server{URL: "{sandboxUrl}", Variables: map[string]*huma.ServerVariable{
	"sandboxUrl": {Default: "http://127.0.0.1:7401/default/sandboxes/NAME", Description: "The field metadata.url of a sandbox"},
}}

// document describes endpoints as OpenAPI 3.1.
func document(o Options, s *schemas, endpoints []*endpoint) ([]byte, error) {
	doc := &huma.OpenAPI{
		OpenAPI: "3.1.0",
		Info:    &huma.Info{Title: "Agent Drive", Version: cmp.Or(o.Version, "dev"), Description: "Control plane: drives, and the sandboxes that mount them."},
		Servers: []*huma.Server{{URL: prefix}},
		Components: &huma.Components{Schemas: s.registry, SecuritySchemes: map[string]*huma.SecurityScheme{
			"bearer": {Type: "http", Scheme: "bearer", Description: "An API key or an access token"},
			"header": {
				Type: "apiKey", In: "header", Name: "X-Blaxel-Authorization",
				Description: "Bearer TOKEN, for requests whose Authorization header is meant for the workload",
			},
		}},
	}
	s.of(meta{})
	for _, e := range endpoints {
		op := s.operation(&e.Route, s.of(Failure{}))
		op.Parameters = append(e.headers(), op.Parameters...)
		doc.AddOperation(op)
	}
	for _, r := range o.Sandbox {
		if taken := doc.Paths[r.Path]; taken != nil && taken.Servers == nil {
			return nil, errs.E("api.document", errs.Invalid, "both the control plane and the sandbox API have "+r.Path, nil)
		}
		op := s.operation(&r, s.of(sandboxFailure{}))
		op.Tags, op.Description = []string{"sandbox-api"}, "Send this request to the metadata.url of a sandbox."
		doc.AddOperation(op)
		doc.Paths[r.Path].Servers = []*huma.Server{sandboxServer}
	}
	text, err := json.Marshal(doc)
	if err != nil {
		return nil, errs.E("api.document", errs.Invalid, "", err)
	}
	return text, nil
}

func (s *schemas) operation(r *Route, failed *huma.Schema) *huma.Operation {
	tag, _, _ := strings.Cut(r.Path[1:], "/")
	op := &huma.Operation{
		OperationID: r.ID, Method: r.Method, Path: r.Path, Summary: r.Doc, Parameters: r.parameters(), RequestBody: s.requestBody(r),
		Tags: []string{strings.Trim(tag, "{}")}, Responses: map[string]*huma.Response{"default": {Description: "Error", Content: jsonOf(failed)}},
	}
	if _, empty := r.Reply.(NoContent); empty {
		op.Responses[strconv.Itoa(http.StatusNoContent)] = &huma.Response{Description: "Done"}
	} else {
		op.Responses[strconv.Itoa(http.StatusOK)] = &huma.Response{Description: "Done", Content: s.content(r)}
	}
	if r.Conflict != nil {
		op.Responses[strconv.Itoa(http.StatusConflict)] = &huma.Response{Description: "Conflict", Content: jsonOf(s.of(r.Conflict))}
	}
	if r.Access != Public {
		op.Security = []map[string][]string{{"bearer": {}}, {"header": {}}}
	}
	return op
}

func (s *schemas) requestBody(r *Route) *huma.RequestBody {
	binary := &huma.Schema{Type: huma.TypeString, Format: "binary"}
	switch r.Body.(type) {
	case nil:
		return nil
	case Bytes:
		return &huma.RequestBody{Required: true, Content: map[string]*huma.MediaType{"application/octet-stream": {Schema: binary}}}
	case FileForm:
		form := &huma.Schema{Type: huma.TypeObject, Required: []string{"file"}, Properties: map[string]*huma.Schema{"file": binary}}
		return &huma.RequestBody{Required: true, Content: map[string]*huma.MediaType{"multipart/form-data": {Schema: form}}}
	}
	return &huma.RequestBody{Content: jsonOf(s.of(r.Body))}
}

// content is what a route answers.
func (s *schemas) content(r *Route) map[string]*huma.MediaType {
	switch text := (&huma.MediaType{Schema: &huma.Schema{Type: huma.TypeString}}); r.Reply.(type) {
	case HTML:
		return map[string]*huma.MediaType{"text/html": text}
	case Text:
		return map[string]*huma.MediaType{"text/plain": text}
	case Stream:
		return map[string]*huma.MediaType{"application/octet-stream": {Schema: &huma.Schema{Type: huma.TypeString, Format: "binary"}}}
	}
	return jsonOf(s.reply(r))
}

func jsonOf(s *huma.Schema) map[string]*huma.MediaType {
	return map[string]*huma.MediaType{"application/json": {Schema: s}}
}

// reply is the schema of an answer.
func (s *schemas) reply(e *Route) *huma.Schema {
	one := s.of(e.Reply)
	if e.Paged == NotPaged {
		return one
	}
	array := &huma.Schema{Type: huma.TypeArray, Items: one}
	if e.Paged == BareArray {
		return array
	}
	page := &huma.Schema{
		Type: huma.TypeObject, Required: []string{"data", "meta"},
		Properties: map[string]*huma.Schema{"data": array, "meta": s.of(meta{})},
	}
	return &huma.Schema{AnyOf: []*huma.Schema{page, array}, Description: "An array for clients before " + versionPages}
}

// headers are the parameters that all routes of the control plane take.
func (e *endpoint) headers() []*huma.Param {
	text := &huma.Schema{Type: huma.TypeString}
	out := []*huma.Param{{
		Name: versionHeader, In: "header", Description: "Version of the protocol, " + versionArrays + " by default",
		Schema: &huma.Schema{Type: huma.TypeString, Enum: []any{versionArrays, versionPages}},
	}}
	if e.Access != Public {
		out = append(out, &huma.Param{Name: "X-Blaxel-Workspace", In: "header", Description: "The workspace, by default that of the credential", Schema: text})
	}
	return out
}

// parameters are those of the path and the query.
func (r *Route) parameters() (out []*huma.Param) {
	for segment := range strings.SplitSeq(r.Path, "/") {
		if strings.HasPrefix(segment, "{") {
			out = append(out, &huma.Param{Name: strings.Trim(segment, "{}"), In: "path", Required: true, Schema: &huma.Schema{Type: huma.TypeString}})
		}
	}
	query := r.Query
	if r.Paged == Pages {
		query = slices.Concat(query, pageParams)
	}
	for _, p := range query {
		doc := p.Doc
		if p.Many && p.Enum != nil {
			doc += "; some of " + strings.Join(p.Enum, ", ") + ", separated by commas"
		}
		out = append(out, &huma.Param{Name: p.Name, In: "query", Description: doc, Required: p.Required, Schema: p.schema()})
	}
	return out
}

func (p Param) schema() *huma.Schema {
	schema := &huma.Schema{Type: huma.TypeString}
	switch {
	case p.Integer:
		schema.Type = huma.TypeInteger
	case slices.Equal(p.Enum, []string{"true", "false"}):
		schema.Type = huma.TypeBoolean
	case !p.Many:
		for _, v := range p.Enum {
			schema.Enum = append(schema.Enum, v)
		}
	}
	if p.Repeated {
		return &huma.Schema{Type: huma.TypeArray, Items: schema}
	}
	return schema
}
