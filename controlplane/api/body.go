package api

import (
	"encoding/json"
	"errors"
	"mime"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strings"

	"github.com/danielgtaylor/huma/v2"

	"agentdrive/controlplane/internal/requestbody"
	"agentdrive/internal/errs"
)

// maxBody is the most bytes that a request may carry.
const maxBody = 4 << 20

// bodyChecks reads and checks the bodies of one endpoint.
type bodyChecks struct {
	registry huma.Registry
	schema   *huma.Schema
	typ      reflect.Type
	strict   bool // reject unknown fields
}

// read returns a pointer to the type of the body.
func (c bodyChecks) read(req *Request) (any, error) {
	r := req.HTTP
	text, err := requestbody.Read(req.writer, r, http.MaxBytesReader(nil, r.Body, maxBody))
	var large *http.MaxBytesError
	switch {
	case errors.As(err, &large):
		return nil, &Problem{Status: http.StatusRequestEntityTooLarge, Message: "the request body exceeds 4 MiB"}
	case errors.Is(err, requestbody.ErrNoMemory):
		return nil, err
	case err != nil:
		return nil, errs.E("api.body", errs.Canceled, "the request body is incomplete", err)
	}
	value, err := parse(r.Header.Get("Content-Type"), text)
	if err != nil {
		return nil, err
	}
	req.sent = text
	value = c.clean(c.schema, value)
	if c.strict {
		if err := c.rejectUnknownFields(c.schema, "", value); err != nil {
			return nil, err
		}
	}
	if err := c.check(value); err != nil {
		return nil, err
	}
	body := reflect.New(c.typ)
	if text, err = json.Marshal(value); err == nil {
		err = json.Unmarshal(text, body.Interface())
	}
	if err != nil {
		return nil, invalid("body: " + err.Error())
	}
	return body.Interface(), nil
}

// parse reads a body that is JSON or, as OAuth has it, a form. `curl -d` calls JSON a form too.
func parse(contentType string, text []byte) (any, error) {
	isObject := strings.HasPrefix(strings.TrimSpace(string(text)), "{")
	if kind, _, err := mime.ParseMediaType(contentType); err == nil && kind == "application/x-www-form-urlencoded" && !isObject {
		form, err := url.ParseQuery(string(text))
		if err != nil {
			return nil, invalid("body: invalid form data: " + err.Error())
		}
		fields := map[string]any{}
		for k := range form {
			fields[k] = form.Get(k)
		}
		return fields, nil
	}
	if len(strings.TrimSpace(string(text))) == 0 {
		return map[string]any{}, nil
	}
	var value any
	if err := json.Unmarshal(text, &value); err != nil {
		return nil, invalid("body: invalid JSON: " + err.Error())
	}
	return value, nil
}

// clean drops what clients send back though it is not theirs to say: read-only
// fields, and the nulls and zero values that mean "not set". It corrects the letter
// case of enumerations.
func (c bodyChecks) clean(s *huma.Schema, value any) any {
	for s != nil && s.Ref != "" {
		s = c.registry.SchemaFromRef(s.Ref)
	}
	switch value := value.(type) {
	case map[string]any:
		if s == nil || s.Type != huma.TypeObject {
			return value // any JSON
		}
		dropSpecCopies(s, value)
		values, _ := s.AdditionalProperties.(*huma.Schema)
		for k, v := range value {
			field := s.Properties[k]
			if v == nil || field != nil && (field.ReadOnly || meansUnset(field, v) && !slices.Contains(s.Required, k)) {
				delete(value, k)
			} else if field != nil {
				value[k] = c.clean(field, v)
			} else {
				value[k] = c.clean(values, v)
			}
		}
	case string:
		if s != nil {
			return enumSpelling(s, value)
		}
	case []any:
		if s != nil {
			for i := range value {
				value[i] = c.clean(s.Items, value[i])
			}
		}
	}
	return value
}

// check names every field that breaks a rule.
func (c bodyChecks) check(value any) error {
	path, result := huma.NewPathBuffer(nil, 0), huma.ValidateResult{}
	huma.Validate(c.registry, c.schema, path, huma.ModeWriteToServer, value, &result)
	var faults []string
	for _, err := range result.Errors {
		if detail, ok := errors.AsType[*huma.ErrorDetail](err); ok {
			where := detail.Location
			if where == "" {
				where = "body"
			}
			faults = append(faults, where+": "+detail.Message)
		} else {
			faults = append(faults, err.Error())
		}
	}
	if len(faults) > 0 {
		return invalid(strings.Join(faults, "; "))
	}
	return nil
}
