package api

import (
	"encoding/json"
	"net/http"
	"strconv"
	"strings"

	"github.com/danielgtaylor/huma/v2"

	"agentdrive/internal/errs"
)

// failure is the common part of all errors, for the document.
type failure struct {
	Error   string `json:"error" required:"true" doc:"What is wrong and what to do about it"`
	Message string `json:"message" required:"true" doc:"The same"`
	Code    any    `json:"code" required:"true" doc:"The HTTP status, or a word for programs"`
	Status  int    `json:"status_code,omitempty" doc:"The HTTP status where code is a word"`
}

// document describes endpoints as OpenAPI 3.1.
func document(version string, s *schemas, endpoints []*endpoint) ([]byte, error) {
	if version == "" {
		version = "dev"
	}
	doc := &huma.OpenAPI{
		OpenAPI: "3.1.0",
		Info:    &huma.Info{Title: "Agent Drive", Version: version, Description: "Control plane: drives, and the sandboxes that mount them."},
		Servers: []*huma.Server{{URL: prefix}},
		Components: &huma.Components{Schemas: s.registry, SecuritySchemes: map[string]*huma.SecurityScheme{
			"bearer": {Type: "http", Scheme: "bearer", Description: "An API key or an access token"},
			"header": {
				Type: "apiKey", In: "header", Name: "X-Blaxel-Authorization",
				Description: "Bearer TOKEN, for requests whose Authorization header is meant for the workload",
			},
		}},
	}
	failed := s.of(failure{})
	s.of(meta{})
	for _, e := range endpoints {
		op := &huma.Operation{
			OperationID: e.ID, Method: e.Method, Path: e.Path, Summary: e.Doc, Parameters: e.parameters(),
			Tags: []string{strings.Trim(e.segments[0], "{}")},
			Responses: map[string]*huma.Response{
				strconv.Itoa(http.StatusOK): {Description: "Done", Content: s.content(e)},
				"default":                   {Description: "Error", Content: jsonOf(failed)},
			},
		}
		if _, empty := e.Reply.(NoContent); empty {
			delete(op.Responses, strconv.Itoa(http.StatusOK))
			op.Responses[strconv.Itoa(http.StatusNoContent)] = &huma.Response{Description: "Done"}
		}
		if e.Access != Public {
			op.Security = []map[string][]string{{"bearer": {}}, {"header": {}}}
		}
		if e.Body != nil {
			op.RequestBody = &huma.RequestBody{Content: jsonOf(e.checks.schema)}
		}
		doc.AddOperation(op)
	}
	text, err := json.Marshal(doc)
	if err != nil {
		return nil, errs.E("api.document", errs.Invalid, "", err)
	}
	return text, nil
}

// content is what an endpoint answers.
func (s *schemas) content(e *endpoint) map[string]*huma.MediaType {
	if _, ok := e.Reply.(HTML); ok {
		return map[string]*huma.MediaType{"text/html": {Schema: &huma.Schema{Type: huma.TypeString}}}
	}
	return jsonOf(s.reply(e))
}

func jsonOf(s *huma.Schema) map[string]*huma.MediaType {
	return map[string]*huma.MediaType{"application/json": {Schema: s}}
}

// reply is the schema of an answer.
func (s *schemas) reply(e *endpoint) *huma.Schema {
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

// parameters are those of the path, the query and the headers.
func (e *endpoint) parameters() []*huma.Param {
	text := &huma.Schema{Type: huma.TypeString}
	out := []*huma.Param{{
		Name: versionHeader, In: "header", Description: "Version of the protocol, " + versionArrays + " by default",
		Schema: &huma.Schema{Type: huma.TypeString, Enum: []any{versionArrays, versionPages}},
	}}
	if e.Access != Public {
		out = append(out, &huma.Param{Name: "X-Blaxel-Workspace", In: "header", Description: "The workspace, by default that of the credential", Schema: text})
	}
	for _, s := range e.segments {
		if s[0] == '{' {
			out = append(out, &huma.Param{Name: strings.Trim(s, "{}"), In: "path", Required: true, Schema: text})
		}
	}
	query := e.Query
	if e.Paged == Pages {
		query = append(query[:len(query):len(query)], pageParams...)
	}
	for _, p := range query {
		schema := &huma.Schema{Type: huma.TypeString}
		for _, v := range p.Enum {
			if !p.Many {
				schema.Enum = append(schema.Enum, v)
			}
		}
		doc := p.Doc
		if p.Many && p.Enum != nil {
			doc += "; some of " + strings.Join(p.Enum, ", ") + ", separated by commas"
		}
		out = append(out, &huma.Param{Name: p.Name, In: "query", Description: doc, Schema: schema})
	}
	return out
}
