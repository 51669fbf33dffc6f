// Package strictjson rejects request fields that a server would otherwise
// ignore. A misspelled "readOnly" must not produce a writable mount.
package strictjson

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// hasValue records whether a JSON value is other than null, without copying it.
type hasValue bool

// UnmarshalJSON implements json.Unmarshaler.
func (h *hasValue) UnmarshalJSON(data []byte) error {
	*h = string(data) != "null"
	return nil
}

// Unmarshal is json.Unmarshal into a pointer to a struct with tagged fields. It
// fails if the top-level object has an unknown field that is not null.
func Unmarshal(data []byte, v any) error {
	if err := json.Unmarshal(data, v); err != nil {
		return err
	}
	var given map[string]hasValue
	if err := json.Unmarshal(data, &given); err != nil {
		return err
	}
	var known []string
	for _, field := range reflect.VisibleFields(reflect.TypeOf(v).Elem()) {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		known = append(known, name)
	}
	for _, name := range slices.Sorted(maps.Keys(given)) {
		if bool(given[name]) && !slices.ContainsFunc(known, func(k string) bool { return strings.EqualFold(k, name) }) {
			return fmt.Errorf("unknown field %.80q; %s", name, Suggest(name, known))
		}
	}
	return nil
}

// Suggest says what to send instead of an unknown field or parameter name.
func Suggest(name string, known []string) string {
	plain := strings.NewReplacer("_", "", "-", "")
	for _, k := range known {
		if strings.EqualFold(plain.Replace(k), plain.Replace(name)) {
			return fmt.Sprintf("did you mean %q?", k)
		}
	}
	if len(known) == 0 {
		return "remove it"
	}
	return "supported: " + strings.Join(known, ", ")
}
