package drivemcp

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/google/jsonschema-go/jsonschema"
	"github.com/modelcontextprotocol/go-sdk/mcp"
)

// forCommonClients adapts what the library derives from Go types to what MCP clients and models expect.
// The library still validates each call against its own schema, so unknown arguments are refused.
func forCommonClients(next mcp.MethodHandler) mcp.MethodHandler {
	return func(ctx context.Context, method string, req mcp.Request) (mcp.Result, error) {
		if call, ok := req.(*mcp.CallToolRequest); ok && call.Params != nil {
			call.Params.Arguments = withoutNulls(call.Params.Arguments)
		}
		result, err := next(ctx, method, req)
		if err != nil {
			return result, err
		}
		switch r := result.(type) {
		case *mcp.ListToolsResult:
			r.Tools = publishedTools(r.Tools)
		case *mcp.CallToolResult:
			putTextFirst(r)
		}
		return result, nil
	}
}

// explainUnknownArguments replaces the library's error for an unknown argument with one that lists
// the valid arguments, so that a model can correct its call.
func (s *server) explainUnknownArguments(next mcp.MethodHandler) mcp.MethodHandler {
	return func(ctx context.Context, method string, req mcp.Request) (mcp.Result, error) {
		result, err := next(ctx, method, req)
		if r, ok := result.(*mcp.CallToolResult); ok && err == nil && r.IsError {
			if unknown := s.checkArgumentNames(req.(*mcp.CallToolRequest).Params); unknown != nil {
				refusal := new(mcp.CallToolResult)
				refusal.SetError(unknown)
				return refusal, nil
			}
		}
		return result, err
	}
}

// checkArgumentNames returns an error for the first argument that the tool does not have.
func (s *server) checkArgumentNames(call *mcp.CallToolParamsRaw) error {
	var given map[string]json.RawMessage
	schema, err := jsonschema.ForType(s.inputs[call.Name], nil)
	if err != nil || json.Unmarshal(call.Arguments, &given) != nil {
		return nil // the library has reported these errors
	}
	for _, name := range slices.Sorted(maps.Keys(given)) {
		if schema.Properties[name] == nil {
			valid := slices.Sorted(maps.Keys(schema.Properties))
			return fmt.Errorf("%s has no argument %.100q; its arguments are %s", call.Name, name, strings.Join(valid, ", "))
		}
	}
	return nil
}

// withoutNulls removes the arguments that are null. Frameworks with strict schemas make a model
// send every argument, and null for those that the model does not use.
func withoutNulls(arguments json.RawMessage) json.RawMessage {
	var byName map[string]json.RawMessage
	if json.Unmarshal(arguments, &byName) != nil {
		return arguments // the library reports the error
	}
	maps.DeleteFunc(byName, func(_ string, value json.RawMessage) bool { return string(value) == "null" })
	cleaned, _ := json.Marshal(byName) // the values have just been parsed
	return cleaned
}

// publishedTools returns copies, because the library shares a tool's schemas between servers.
func publishedTools(tools []*mcp.Tool) (published []*mcp.Tool) {
	for _, tool := range tools {
		tool := *tool
		tool.InputSchema = simplify(tool.InputSchema.(*jsonschema.Schema).CloneSchemas())
		tool.OutputSchema = simplify(tool.OutputSchema.(*jsonschema.Schema).CloneSchemas())
		published = append(published, &tool)
	}
	return published
}

// simplify removes two valid constructs that Gemini and its clients refuse: a boolean as
// additionalProperties, and a list of types such as ["null", "array"].
func simplify(s *jsonschema.Schema) *jsonschema.Schema {
	s.AdditionalProperties = nil
	if len(s.Types) > 0 {
		s.Type, s.Types = s.Types[len(s.Types)-1], nil
	}
	for _, property := range s.Properties {
		simplify(property)
	}
	if s.Items != nil {
		simplify(s.Items)
	}
	return s
}

// unescapeHTML reverts the escapes that encoding/json adds for web pages. It also matches an escaped
// backslash, so that a file with the six characters \u003c keeps them.
var unescapeHTML = strings.NewReplacer(`\\`, `\\`, `\u003c`, "<", `\u003e`, ">", `\u0026`, "&", `\u2028`, "\u2028", `\u2029`, "\u2029")

// putTextFirst makes the result's JSON the first content of an answer. A model reads that text without
// decoding it, and has to copy from it exactly for an edit.
func putTextFirst(r *mcp.CallToolResult) {
	if structured, ok := r.StructuredContent.(json.RawMessage); ok {
		others := slices.DeleteFunc(r.Content, func(c mcp.Content) bool { _, isText := c.(*mcp.TextContent); return isText })
		r.Content = append([]mcp.Content{&mcp.TextContent{Text: unescapeHTML.Replace(string(structured))}}, others...)
	}
}
