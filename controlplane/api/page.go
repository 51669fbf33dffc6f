package api

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
)

// Limits of pages.
const (
	defaultLimit = 50
	maxLimit     = 200
	maxText      = 200    // characters of q
	arrayLimit   = 10_000 // of clients that know no pages: they could not go on
	cursorTTL    = 24 * time.Hour
)

// meta is what comes beside the elements of a page.
type meta struct {
	HasMore    bool   `json:"hasMore" doc:"Whether another page follows"`
	NextCursor string `json:"nextCursor,omitempty" doc:"Cursor of the next page, for a day"`
	Total      int    `json:"total" doc:"Number of elements without filters"`
}

// pageParams are the parameters that every paged list has.
var pageParams = []Param{
	{Name: "cursor", Doc: "Continue behind the page that gave this cursor, with the same other parameters"},
	{Name: "limit", Doc: "Elements of a page, 50 by default and 200 at most", Integer: true},
	{Name: "sort", Doc: "Order, createdAt:desc by default", Enum: []string{
		string(kernel.NewestFirst), string(kernel.OldestFirst), string(kernel.NameUp), string(kernel.NameDown)}},
	{Name: "q", Doc: "Text in the name, the display name or a label"},
	{Name: "anchor", Doc: "end: the last page", Enum: []string{"end"}},
}

// LabelParam is for the lists that select by label.
var LabelParam = Param{Name: "label", Doc: "Only those with this label, as NAME=VALUE; if repeated, with all of them"}

func readLabels(given []string) (map[string]string, error) {
	labels := map[string]string{}
	for _, label := range given {
		name, value, found := strings.Cut(label, "=")
		if earlier, repeated := labels[name]; !found || repeated && earlier != value {
			return nil, invalid("query parameter label: NAME=VALUE is expected, with one value for each name")
		}
		labels[name] = value
	}
	return labels, nil
}

func invalid(message string) error { return errs.E("", errs.Invalid, message, nil) }

// checkParams checks the values of parameters and writes them as declared.
func checkParams(params []Param, query url.Values) error {
	for _, p := range params {
		given := query.Get(p.Name)
		if given == "" || p.Enum == nil {
			continue
		}
		values := []string{given}
		if p.Many {
			values = strings.Split(given, ",")
		}
		for i, v := range values {
			at := slices.IndexFunc(p.Enum, func(known string) bool { return strings.EqualFold(known, strings.TrimSpace(v)) })
			if at < 0 {
				return invalid("query parameter " + p.Name + ": " + strconv.Quote(v) + " is not one of " + strings.Join(p.Enum, ", "))
			}
			values[i] = p.Enum[at]
		}
		query.Set(p.Name, strings.Join(values, ","))
	}
	return nil
}

// readQuery reads which part of a list is wanted, from checked parameters.
func readQuery(workspace string, query url.Values, params []Param) (kernel.Query, error) {
	q := kernel.Query{Order: kernel.Order(query.Get("sort")), Limit: defaultLimit, FromEnd: query.Get("anchor") == "end"}
	if text := query.Get("limit"); text != "" {
		n, err := strconv.Atoi(text)
		if err != nil || n < 1 {
			return q, invalid("query parameter limit: a number from 1 to 200 is expected")
		}
		q.Limit = min(n, maxLimit)
	}
	if q.Text = strings.ToLower(strings.TrimSpace(query.Get("q"))); len([]rune(q.Text)) > maxText {
		return q, invalid("query parameter q: at most 200 characters are expected")
	}
	if len([]rune(q.Text)) < 2 {
		q.Text = ""
	}
	if q.FromEnd && (q.Order == kernel.NameUp || q.Order == kernel.NameDown) {
		return q, invalid("query parameter anchor: requires sorting by createdAt")
	}
	for _, p := range params {
		switch value := query.Get(p.Name); {
		case value == "":
		case p.Name == "status":
			q.Phases = strings.Split(strings.ToUpper(value), ",")
		case p.Name == "externalId":
			q.ExternalID = value
		case p.Name == LabelParam.Name:
			var err error
			if q.Labels, err = readLabels(query[p.Name]); err != nil {
				return q, err
			}
		}
	}
	if text := query.Get("cursor"); text != "" {
		if q.FromEnd {
			return q, invalid("query parameter anchor: cannot be combined with cursor")
		}
		behind, err := readCursor(text, listOf(workspace, query), time.Now())
		if err != nil {
			return q, err
		}
		q.Behind = &behind
	}
	return q, nil
}

// cursor is a position in one list. It is no secret and gives no right.
type cursor struct {
	At    kernel.Position `json:"at"`
	List  string          `json:"list"`
	Until int64           `json:"until"` // Unix seconds
}

// listOf names a list: its workspace, filters and order. A cursor means nothing
// in another one.
func listOf(workspace string, query url.Values) string {
	rest := url.Values{}
	for k, v := range query {
		if k != "cursor" && k != "limit" && k != "workspace" {
			rest[k] = v
		}
	}
	sum := sha256.Sum256([]byte(workspace + "?" + rest.Encode()))
	return base64.RawURLEncoding.EncodeToString(sum[:9])
}

func writeCursor(at kernel.Position, list string, now time.Time) (string, error) {
	text, err := json.Marshal(cursor{At: at, List: list, Until: now.Add(cursorTTL).Unix()})
	return base64.RawURLEncoding.EncodeToString(text), err
}

func readCursor(text, list string, now time.Time) (kernel.Position, error) {
	var c cursor
	plain, err := base64.RawURLEncoding.DecodeString(text)
	if err == nil {
		err = json.Unmarshal(plain, &c)
	}
	switch {
	case err != nil || c.At.Name == "":
		return kernel.Position{}, invalid("query parameter cursor: invalid cursor")
	case c.List != list:
		return kernel.Position{}, invalid("query parameter cursor: issued for a request with other parameters")
	case now.Unix() > c.Until:
		return kernel.Position{}, invalid("query parameter cursor: expired after 24 hours; restart from the first page")
	}
	return c.At, nil
}

// envelope is a page as clients get it.
func (l List) envelope(list string, old bool) (any, error) {
	if old {
		return l.items, nil
	}
	m := meta{HasMore: l.next != nil, Total: l.total}
	if l.next != nil {
		var err error
		if m.NextCursor, err = writeCursor(*l.next, list, time.Now()); err != nil {
			return nil, err
		}
	}
	return struct {
		Data any  `json:"data"`
		Meta meta `json:"meta"`
	}{l.items, m}, nil
}
