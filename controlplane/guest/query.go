package guest

import (
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
	"agentdrive/internal/strictjson"
)

// query reads the parameters of a call.
type query struct{ url.Values }

// list splits a parameter at its commas, except within braces: "*.{go,md},a"
// is two patterns. One that is there but empty is an empty list.
func (q query) list(name string, missing []string) []string {
	if !q.Has(name) {
		return missing
	}
	return node.SplitList(q.Get(name))
}

// flag reads a boolean into to.
func (q query) flag(name string, missing bool, to *bool) error {
	*to = missing
	if text := q.Get(name); text != "" {
		v, err := strconv.ParseBool(text)
		if err != nil {
			return errs.E("guest", errs.Invalid, fmt.Sprintf("invalid %s: '%s' is neither true nor false", name, text), nil)
		}
		*to = v
	}
	return nil
}

// number reads a count into to.
func (q query) number(name string, missing int, to *int) error {
	*to = missing
	if text := q.Get(name); text != "" {
		v, err := strconv.Atoi(text)
		if err != nil || v < 0 {
			return errs.E("guest", errs.Invalid, fmt.Sprintf("invalid %s: '%s' is not a non-negative integer", name, text), nil)
		}
		*to = v
	}
	return nil
}

// routeParams lists the query parameters of the routes that have any.
var routeParams = map[string]string{
	"PUT /filesystem-multipart/{}/part": "partNumber",
	"GET /filesystem-find/*":            "patterns excludeDirs excludeHidden maxResults type",
	"GET /filesystem-search/*":          "patterns excludeDirs excludeHidden maxResults query",
	"GET /filesystem-content-search/*":  "patterns excludeDirs excludeHidden maxResults query filePattern caseSensitive contextLines",
	"GET /watch/filesystem/*":           "ignore " + node.ElsewhereParam,
	"GET /filesystem/tree/*":            "patterns excludeDirs excludeHidden recursive content maxFiles maxBytes download",
	"DELETE /filesystem/tree/*":         "recursive",
	"GET /filesystem/*":                 "download",
	"DELETE /filesystem/*":              "recursive",
	"GET /process/{}/wait":              "timeout",
	"GET /terminal/ws":                  "cols rows shell workingDir sessionId",
	"GET /codegen/reranking/*":          "query scoreThreshold tokenLimit filePattern",
}

// rejectUnknownParams fails for a query parameter that the route would ignore.
func rejectUnknownParams(r route, params url.Values) error {
	known := strings.Fields(routeParams[r.method+" "+r.pattern])
	for name := range params {
		if params.Get(name) != "" && name != "token" && !slices.Contains(known, name) { // token is the gateway's
			return errs.E("guest", errs.Invalid, fmt.Sprintf("unknown query parameter %.80q; %s", name, strictjson.Suggest(name, known)), nil)
		}
	}
	return nil
}
