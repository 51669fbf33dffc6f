package api

import (
	"cmp"
	"fmt"
	"path"
	"reflect"
	"slices"
	"strings"

	"github.com/danielgtaylor/huma/v2"

	"agentdrive/internal/errs"
)

// commonPackage holds types that many services use; they keep their names.
const commonPackage = "object"

const schemaPrefix = "#/components/schemas/"

// schemas are the JSON schemas of the types in routes.
type schemas struct {
	registry huma.Registry
	relaxed  map[string]bool
}

func newSchemas() *schemas {
	return &schemas{huma.NewMapRegistry(schemaPrefix, schemaName), map[string]bool{}}
}

// releasedNames has the schema names of earlier releases, for types that were moved or renamed since.
// A client that is generated from the document names its own types after the schemas.
var releasedNames = map[string]string{
	"DrivefilesContent": "ConsoleContent",
	"DrivefilesEntry":   "ConsoleEntry",
	"DrivefilesListing": "ConsoleListing",
	"DriveFamily":       "DriveHistory",
	"WorkloadLogLine":   "BuildLogLine",
}

// schemaName names a type in the document: Spec of package drive is DriveSpec.
func schemaName(t reflect.Type, hint string) string {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	name := huma.DefaultSchemaNamer(t, hint)
	pkg := path.Base(t.PkgPath())
	if strings.Contains(t.PkgPath(), "/controlplane/guest") || strings.HasSuffix(t.PkgPath(), "/node/agent") {
		return "SandboxAPI" + name
	}
	if t.Name() != "" && t.PkgPath() != "" && pkg != commonPackage && pkg != "api" && !strings.HasPrefix(strings.ToLower(name), pkg) {
		name = strings.ToUpper(pkg[:1]) + pkg[1:] + name
	}
	return cmp.Or(releasedNames[name], name)
}

// describe makes the schemas of an endpoint and its checks. Mistakes in tags
// make the library panic.
func (s *schemas) describe(e *endpoint) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = errs.E("api", errs.Invalid, fmt.Sprintf("types of %s: %v", e.ID, p), nil)
		}
	}()
	if e.Reply == nil || e.Do == nil || e.ID == "" {
		return errs.E("api", errs.Invalid, "route "+e.Method+" "+e.Path+" has no reply, no function or no id", nil)
	}
	s.of(e.Reply)
	if e.hasJSONBody() {
		e.checks = bodyChecks{registry: s.registry, schema: s.of(e.Body), typ: reflect.TypeOf(e.Body), strict: e.Access != Public}
	}
	return nil
}

// of returns the schema of the type of v, a reference if it has a name.
func (s *schemas) of(v any) *huma.Schema {
	t := reflect.TypeOf(v)
	schema := s.registry.Schema(t, true, t.Name())
	for name, schema := range s.registry.Map() {
		if !s.relaxed[name] {
			s.relaxed[name] = true
			relax(s.registry.TypeFromRef(schemaPrefix+name), schema)
		}
	}
	return schema
}

// relax makes the schema of a struct what the protocol is: fields are optional
// unless their tag says required, and unknown ones are left to rejectUnknownFields.
func relax(t reflect.Type, schema *huma.Schema) {
	if t == nil || t.Kind() != reflect.Struct || schema.Type != huma.TypeObject {
		return
	}
	fields := map[string]reflect.StructField{}
	for _, f := range reflect.VisibleFields(t) {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		fields[name] = f
	}
	schema.Required = slices.DeleteFunc(schema.Required, func(name string) bool {
		return fields[name].Tag.Get("required") != "true"
	})
	if only, ok := schema.AdditionalProperties.(bool); ok && !only {
		schema.AdditionalProperties = nil
	}
	schema.PrecomputeMessages()
	for _, field := range schema.Properties {
		field.PatternDescription = "" // it is in the messages now, and no part of JSON schema
		if field.Items != nil {
			field.Items.PatternDescription = ""
		}
	}
}

func (r *Route) hasJSONBody() bool {
	switch r.Body.(type) {
	case nil, Bytes, FileForm:
		return false
	}
	return true
}
