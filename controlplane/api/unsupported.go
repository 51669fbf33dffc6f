package api

import (
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"

	"github.com/danielgtaylor/huma/v2"

	"agentdrive/internal/strictjson"
)

// NotImplemented is the 501 response for a feature of the public protocol that
// this server lacks. advice may be empty.
func NotImplemented(feature, advice string) *Problem {
	message := "not implemented: " + feature
	if advice != "" {
		message += "; " + advice
	}
	return &Problem{Status: http.StatusNotImplemented, Message: message, Fields: map[string]any{"feature": feature}}
}

// missingRoutes names the feature at and below each path. It is consulted only
// for requests that match no route.
var missingRoutes = map[string]string{
	"agents": "agents", "applications": "applications", "functions": "functions",
	"jobs/*/executions/*/tasks": "pages of tasks",
	"models/*/revisions":        "model revisions", "integrations/connections/*/endpointConfigurations": "Hugging Face Inference Endpoints", "templates": "templates",
	"customdomains/*/share": "sharing of custom domains", "vpcs": "private networks",
	"sandbox/hub": "sandbox hub", "observability": "observability",
	"images": "image management", "pending-image-shares": "image sharing",
	"schedules": "workspace-wide lists of schedules", "schedule-executions": "workspace-wide lists of schedules",
	"sandboxes/*/previews": "previews",
}

// missingFeature returns the unimplemented feature that a URL path belongs to, or "".
func missingFeature(urlPath string) string {
	segments := strings.SplitN(strings.TrimPrefix(urlPath, prefix+"/"), "/", 6)
	for n := range segments {
		for pattern, feature := range missingRoutes {
			if ok, _ := path.Match(pattern, strings.Join(segments[:n+1], "/")); ok { // the patterns are valid
				return feature
			}
		}
	}
	return ""
}

// rejectUnknownParams fails for a query parameter that the endpoint would ignore.
func (e *endpoint) rejectUnknownParams(query url.Values) error {
	var known []string
	for _, p := range e.Query {
		known = append(known, p.Name)
	}
	switch e.Paged {
	case Pages:
		for _, p := range pageParams {
			known = append(known, p.Name)
		}
	case BareArray: // clients page through every list; this one is a single page
		known = append(known, "limit")
	}
	for _, name := range slices.Sorted(maps.Keys(query)) {
		if query.Get(name) == "" || slices.Contains(known, name) {
			continue
		}
		enabled := !strings.EqualFold(query.Get(name), "false")
		switch name {
		case "workspace", "token": // read by authentication
		case "skip-build": // only uploads are built
		case "upload", "countResources", "withReason":
			if enabled {
				return NotImplemented(name, "remove this query parameter")
			}
		default:
			return invalid(fmt.Sprintf("unknown query parameter %.80q; %s", name, strictjson.Suggest(name, known)))
		}
	}
	return nil
}

// informationalFields ask for nothing: they are set by a server or head a
// manifest, and clients send them back.
var informationalFields = []string{
	"apiVersion", "kind", "metadata.plan", "state", "errors", "archive", "nodeGeneration",
	"createdAt", "updatedAt", "createdBy", "updatedBy", "resourceCounts", "statusReason", "spec.infrastructureId", "terminatedAt",
	// Accepted for compatibility: standby sends no signal and takes no snapshot.
	"spec.runtime.standbyGracePeriodSeconds", "spec.runtime.snapshotEnabled",
	"spec.runtime.skipBuild", // sent by `bl deploy` with an existing image; only uploads are built
}

// missingFields are fields of the public protocol that are not implemented.
var missingFields = []string{
	"spec.policies", "spec.triggers", "spec.public",
	"spec.triggers.configuration.path", "spec.triggers.configuration.authenticationType",
	"spec.triggers.configuration.retry", "spec.triggers.configuration.timeout", "spec.triggers.configuration.callbackUrl",
	"spec.repository", "spec.integrationConnections", "spec.revision.stickySessionTtl", "spec.runtime.ports", "spec.runtime.timeout",
	"spec.fallbackPreviewId", "spec.subjectAlternativeNames", "spec.githubRunner", "spec.revision", "spec.runtime.diskPercent",
	"spec.runtime.dockerConfig", "spec.sandbox", "spec.flavors", "spec.runtime.endpointName", "spec.maxTokens.ratioInputOverOutput",
	"groupMappings", "hipaaInfo", "runtime.sandbox",
}

// rejectUnknownFields fails for a field of a decoded JSON value that the
// endpoint would ignore. parent is the path of value, with a trailing dot.
func (c bodyChecks) rejectUnknownFields(s *huma.Schema, parent string, value any) error {
	for s != nil && s.Ref != "" {
		s = c.registry.SchemaFromRef(s.Ref)
	}
	if s == nil {
		return nil
	}
	switch value := value.(type) {
	case []any:
		for _, item := range value {
			if err := c.rejectUnknownFields(s.Items, parent, item); err != nil {
				return err
			}
		}
	case map[string]any:
		if len(s.Properties) == 0 { // a map, or free-form JSON
			return nil
		}
		known := slices.Sorted(maps.Keys(s.Properties))
		for _, name := range slices.Sorted(maps.Keys(value)) {
			// encoding/json matches names in any letter case.
			i := slices.IndexFunc(known, func(k string) bool { return strings.EqualFold(k, name) })
			switch field := parent + name; {
			case i >= 0:
				if err := c.rejectUnknownFields(s.Properties[known[i]], field+".", value[name]); err != nil {
					return err
				}
			case asksNothing(field, value[name]):
			case !slices.Contains(missingFields, field):
				return invalid(fmt.Sprintf("unknown field %.120q; %s", field, strictjson.Suggest(name, known)))
			default:
				return NotImplemented(field, "remove this field")
			}
		}
	}
	return nil
}

// asksNothing reports whether a field that the endpoint lacks can be ignored. False and 0
// count only for fields of the protocol: a misspelled "enabled": false must be refused.
func asksNothing(field string, value any) bool {
	if isEmpty(value) || slices.Contains(informationalFields, field) || slices.Contains(missingFields, field) && IsZero(value) {
		return true
	}
	fields, isObject := value.(map[string]any)
	for name, v := range fields {
		if !asksNothing(fmt.Sprintf("%.120s.%s", field, name), v) {
			return false
		}
	}
	return isObject
}

func isEmpty(value any) bool {
	switch value := value.(type) {
	case []any:
		return len(value) == 0
	case map[string]any:
		return len(value) == 0
	}
	return value == nil || value == ""
}
