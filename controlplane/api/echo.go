package api

import (
	"encoding/json"
	"strings"

	"github.com/danielgtaylor/huma/v2"
)

// Clients update a resource by sending back what they got. Some fill in a zero value
// for every field that the response left out.

// Sent returns the JSON of a field such as "metadata.updatedAt" as the client sent it,
// or nil. Unlike Body, it has the fields that are read-only, unknown or zero.
func (r *Request) Sent(field string) json.RawMessage {
	value := r.sent
	for name := range strings.SplitSeq(field, ".") {
		var fields map[string]json.RawMessage
		if json.Unmarshal(value, &fields) != nil {
			return nil
		}
		value = fieldNamed(fields, name)
	}
	return value
}

// fieldNamed accepts any letter case, as the decoding of Body does.
func fieldNamed(fields map[string]json.RawMessage, name string) json.RawMessage {
	if value, ok := fields[name]; ok {
		return value
	}
	for other, value := range fields {
		if strings.EqualFold(other, name) {
			return value
		}
	}
	return nil
}

// IsZero reports whether a decoded JSON value is null, false, 0, empty, or an object
// that has only such values.
func IsZero(value any) bool {
	fields, isObject := value.(map[string]any)
	for _, v := range fields {
		if !IsZero(v) {
			return false
		}
	}
	return isObject || isEmpty(value) || value == false || value == 0.0
}

// meansUnset reports whether value is a zero value that the field's rules exclude.
func meansUnset(field *huma.Schema, value any) bool {
	switch value {
	case "":
		return field.Enum != nil || field.Pattern != "" || field.MinLength != nil
	case 0.0:
		return field.Minimum != nil && *field.Minimum > 0
	}
	return false
}

// enumSpelling returns the member of s's enumeration that equals text in any letter
// case, or else text.
func enumSpelling(s *huma.Schema, text string) string {
	for _, member := range s.Enum {
		if name, ok := member.(string); ok && strings.EqualFold(name, text) {
			return name
		}
	}
	return text
}

// dropSpecCopies removes the unknown fields of an object that its spec has too. Programs
// copy the old spec's fields to the top level beside the new spec. A region counts in either place.
func dropSpecCopies(s *huma.Schema, object map[string]any) {
	spec, ok := object["spec"].(map[string]any)
	if !ok || s.Properties["spec"] == nil {
		return
	}
	if IsZero(spec["region"]) && !IsZero(object["region"]) {
		spec["region"] = object["region"]
	}
	for name := range spec {
		if s.Properties[name] == nil {
			delete(object, name)
		}
	}
}
