package api_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/api/apitest"
	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
)

// Toy is the public form of the toys of this test.
type Toy struct {
	Name   string            `json:"name" required:"true" pattern:"^[a-z/]+$" patternDescription:"lower-case letters" maxLength:"5"`
	Color  string            `json:"color,omitempty" enum:"red,blue"`
	Parts  []Part            `json:"parts,omitempty" maxItems:"2"`
	Labels map[string]string `json:"labels,omitempty"`
	Made   string            `json:"made,omitempty" readOnly:"true"`
	Extra  any               `json:"extra,omitempty"`
}

// Part is a part of a toy.
type Part struct {
	Size int `json:"size" minimum:"1"`
}

type toys struct {
	all *kernel.Collection[Toy, struct{}]
}

func (s toys) Routes() []api.Route {
	return []api.Route{
		{Method: "GET", Path: "/toys", ID: "ListToys", Doc: "List toys.", Reply: Toy{}, Paged: api.Pages, Do: s.list,
			Query: []api.Param{{Name: "status", Doc: "States", Enum: []string{"NEW", "OLD"}, Many: true}, {Name: "externalId", Doc: "Your id"}}},
		{Method: "POST", Path: "/toys", ID: "CreateToy", Doc: "Make a toy.", Body: Toy{}, Reply: Toy{}, Do: s.create},
		{Method: "GET", Path: "/toys/{name}", ID: "GetToy", Doc: "Get a toy.", Reply: Toy{}, Do: s.get},
		{Method: "GET", Path: "/toys/colors", ID: "ListColors", Doc: "List colors.", Reply: "", Paged: api.BareArray, Access: api.Public, Do: s.colors},
		{Method: "DELETE", Path: "/toys/{name}", ID: "DeleteToy", Doc: "Break a toy.", Reply: Toy{}, Access: api.Admin, Do: s.break_},
		{Method: "POST", Path: "/play", ID: "Play", Doc: "Play.", Body: Toy{}, Reply: Toy{}, Root: true, Do: s.echo},
		{
			Method: "GET", Path: "/wrong", ID: "Wrong", Doc: "Answer something else.",
			Reply: Toy{}, Do: func(context.Context, *api.Request) (any, error) { return 7, nil },
		},
	}
}

func render(r *kernel.Resource[Toy, struct{}]) Toy { return r.Spec }

func (s toys) list(ctx context.Context, r *api.Request) (any, error) {
	page, err := s.all.List(ctx, r.Workspace, r.List, nil)
	return api.ListOf(page, render), err
}

func (s toys) create(ctx context.Context, r *api.Request) (any, error) {
	toy := r.Body.(*Toy)
	res := &kernel.Resource[Toy, struct{}]{Workspace: r.Workspace, Name: toy.Name, Spec: *toy, Phase: "NEW"}
	return toy, s.all.Create(ctx, res)
}

func (s toys) get(ctx context.Context, r *api.Request) (any, error) {
	switch r.Path["name"] {
	case "panic":
		panic("broken toy")
	case "a/b":
		return Toy{Name: "a/b"}, nil
	case "taken":
		return nil, &api.Problem{Status: 409, Code: "TOY_TAKEN", Message: "somebody has it", Fields: map[string]any{"reason": "PLAYING"}}
	}
	res, err := s.all.Get(ctx, r.Workspace, r.Path["name"])
	if err != nil {
		return nil, err
	}
	return render(res), nil
}

func (s toys) echo(_ context.Context, r *api.Request) (any, error)   { return r.Body, nil }
func (s toys) colors(context.Context, *api.Request) (any, error)     { return []string(nil), nil }
func (s toys) break_(_ context.Context, r *api.Request) (any, error) { return Toy{Name: "gone"}, nil }

func newToys() toys {
	return toys{kernel.NewCollection[Toy, struct{}](kernel.NewMemory(), "toy")}
}

func TestRequests(t *testing.T) {
	c := apitest.New(t, apitest.Admin, newToys())
	for _, test := range []struct {
		name, method, path, body string
		headers                  []string
		status                   int
		want                     string // part of the answer
	}{
		{"create", "POST", "/v0/toys", `{"name":"car"}`, nil, 200, `{"name":"car"}`},
		{"again", "POST", "/v0/toys", `{"name":"car"}`, nil, 409, `{"code":409,"error":"toy car already exists","message":"toy car already exists"}`},
		{"get", "GET", "/v0/toys/car", "", nil, 200, `{"name":"car"}`},
		{"trailing slash", "GET", "/v0/toys/car/", "", nil, 200, `{"name":"car"}`},
		{"escaped slash", "GET", "/v0/toys/a%2Fb", "", nil, 200, `{"name":"a/b"}`},
		{"a word before a parameter", "GET", "/v0/toys/colors", "", nil, 200, `[]`},
		{"other workspace", "GET", "/v0/toys/car", "", []string{"X-Blaxel-Workspace", "w2"}, 404, `"code":404`},
		{"workspace in the query", "GET", "/v0/toys/car?workspace=w2", "", nil, 404, `"code":404`},
		{
			"code in words", "GET", "/v0/toys/taken", "", nil, 409,
			`{"code":"TOY_TAKEN","error":"somebody has it","message":"somebody has it","reason":"PLAYING","status_code":409}`,
		},
		{"no such path", "GET", "/v0/nothing", "", nil, 404, `no such route: /v0/nothing`},
		{"without /v0", "GET", "/toys/car", "", nil, 404, ``},
		{"glued", "GET", "/v0toys", "", nil, 404, ``},
		{"doubled slash", "GET", "/v0//toys", "", nil, 404, ``},
		{"at the root, too", "POST", "/play", `{"name":"x"}`, nil, 200, `{"name":"x"}`},
		{"no such method", "PUT", "/v0/toys/car", "{}", nil, 405, `supports only DELETE, GET, HEAD, OPTIONS`},
		{"panic", "GET", "/v0/toys/panic", "", nil, 500, `internal error`},
		{"not what was declared", "GET", "/v0/wrong", "", nil, 500, `internal error`},
		{"unknown version", "GET", "/v0/toys", "", []string{"Blaxel-Version", "2020-01-01"}, 400, `"error":"invalid_api_version"`},
		{"missing field", "POST", "/v0/toys", ``, nil, 400, `name`},
		{
			"rules", "POST", "/v0/toys", `{"name":"BIGCAR","color":"green","parts":[{"size":-1}]}`, nil, 400,
			`color: expected value to be one of \"red, blue\"; name: expected length <= 5; name: ` +
				`expected string to be lower-case letters; parts[0].size: expected number >= 1`,
		},
		{"wrong type", "POST", "/v0/toys", `{"name":7}`, nil, 400, `name: expected string`},
		{"an array", "POST", "/v0/toys", `[]`, nil, 400, `body: expected object`},
		{"no JSON", "POST", "/v0/toys", `{`, nil, 400, `invalid JSON`},
		{"tolerated", "POST", "/v0/play",
			`{"name":"x","made":{"not":"ours"},"color":null,"unknown":[],"kind":"Toy","labels":{"a":"b","c":null},"extra":{"any":null}}`,
			nil, 200,
			`{"name":"x","labels":{"a":"b"},"extra":{"any":null}}`},
		{"unknown field", "POST", "/v0/play", `{"name":"x","co_lor":"red"}`, nil, 400, `did you mean \"color\"`},
		{"unknown nested field", "POST", "/v0/play", `{"name":"x","parts":[{"bogus":false}]}`, nil, 400, `unknown field \"parts.bogus\"`},
		{"unknown parameter", "POST", "/v0/toys?dryRun=true", `{"name":"x"}`, nil, 400, `unknown query parameter`},
		{"upload", "POST", "/v0/toys?upload=true", `{"name":"x"}`, nil, 501, `not implemented: upload`},
		{"missing feature", "GET", "/v0/sandboxes/s/previews/p", ``, nil, 501, `not implemented: previews`},
		{"a form", "POST", "/v0/play", `name=x&color=red`, []string{"Content-Type", "application/x-www-form-urlencoded"}, 200, `{"name":"x","color":"red"}`},
		{"too large", "POST", "/v0/play", `"` + strings.Repeat("x", 4<<20) + `"`, nil, 413, `4 MiB`},
		{"limit", "GET", "/v0/toys?limit=x", "", nil, 400, `query parameter limit`},
		{"sort", "GET", "/v0/toys?sort=color", "", nil, 400, `createdAt:desc`},
		{"status", "GET", "/v0/toys?status=new,broken", "", nil, 400, `query parameter status: \"broken\" is not one of NEW, OLD`},
		{"cursor", "GET", "/v0/toys?cursor=abc", "", nil, 400, `invalid cursor`},
	} {
		t.Run(test.name, func(t *testing.T) {
			got := c.Do(test.method, test.path, test.body, test.headers...)
			if got.Status != test.status || !strings.Contains(string(got.Body), test.want) {
				t.Errorf("got %d %s, want %d with %s", got.Status, got.Body, test.status, test.want)
			}
			if again := got.Header.Get("X-Should-Retry"); (again == "false") != (got.Status == 409 || got.Status == 501) {
				t.Errorf("X-Should-Retry of %d is %q", got.Status, again)
			}
			if got.Header.Get("X-Request-Id") == "" {
				t.Error("no request id")
			}
		})
	}
}

func TestOptions(t *testing.T) {
	c := apitest.New(t, apitest.Admin, newToys())
	got := c.Do("OPTIONS", "/v0/toys/x", nil)
	if got.Status != 204 || got.Header.Get("Allow") != "DELETE, GET, HEAD, OPTIONS" || got.Header.Get("Access-Control-Allow-Origin") != "*" {
		t.Errorf("got %d %v", got.Status, got.Header)
	}
}

// who answers for tokens that tests name.
type who struct{}

func (who) Authenticate(r *http.Request, workspace string) (identity.Principal, error) {
	switch r.Header.Get("Authorization") {
	case "Bearer member":
		return identity.Principal{Workspace: "w", Role: identity.RoleMember}, nil
	case "Bearer stranger":
		return identity.Principal{}, errs.E("", errs.Access, "you are not in workspace "+workspace, nil)
	}
	return identity.Principal{}, errs.E("", errs.Refused, "an API key is missing", nil)
}

func TestAccess(t *testing.T) {
	c := apitest.New(t, who{}, newToys())
	for _, test := range []struct {
		token, method, path string
		status              int
	}{
		{"", "GET", "/v0/toys", 401}, {"stranger", "GET", "/v0/toys", 403}, {"member", "GET", "/v0/toys", 200},
		{"member", "DELETE", "/v0/toys/x", 403}, {"", "GET", "/v0/toys/colors", 200},
	} {
		if got := c.Do(test.method, test.path, nil, "Authorization", "Bearer "+test.token); got.Status != test.status {
			t.Errorf("%s %s as %q: %d %s, want %d", test.method, test.path, test.token, got.Status, got.Body, test.status)
		}
	}
}

type page struct {
	Data []Toy
	Meta struct {
		HasMore    bool
		NextCursor string
		Total      int
	}
}

func TestPages(t *testing.T) {
	c := apitest.New(t, apitest.Admin, newToys())
	for i := range 7 {
		c.Do("POST", "/v0/toys", Toy{Name: string(rune('a' + i))})
	}
	var got []string
	query := url.Values{"limit": {"3"}, "sort": {"name:asc"}, "status": {"new"}}
	for range 3 {
		var p page
		answer := c.Do("GET", "/v0/toys?"+query.Encode(), nil)
		if err := json.Unmarshal(answer.Body, &p); err != nil || p.Meta.Total != 7 || p.Meta.HasMore != (p.Meta.NextCursor != "") {
			t.Fatalf("%s: %v", answer.Body, err)
		}
		for _, toy := range p.Data {
			got = append(got, toy.Name)
		}
		query.Set("cursor", p.Meta.NextCursor)
	}
	if want := strings.Split("abcdefg", ""); !slices.Equal(got, want) || query.Get("cursor") != "" {
		t.Errorf("got %v, want %v, then %q", got, want, query.Get("cursor"))
	}

	first := c.Do("GET", "/v0/toys?limit=1", nil).JSON(t)["meta"].(map[string]any)["nextCursor"].(string)
	for path, headers := range map[string][]string{
		"/v0/toys?q=xx&cursor=" + first: nil, "/v0/toys?cursor=" + first: {"X-Blaxel-Workspace", "w2"}, "/v0/toys?anchor=end&cursor=" + first: nil,
	} {
		if got := c.Do("GET", path, nil, headers...); got.Status != 400 {
			t.Errorf("%s: a cursor of another list: %d %s", path, got.Status, got.Body)
		}
	}
	if got := c.Do("GET", "/v0/toys?limit=2", nil, "Blaxel-Version", ""); string(bytes.TrimSpace(got.Body)) != `[{"name":"g"},{"name":"f"}]` {
		t.Errorf("for an old client: %s", got.Body)
	}
	for i := range 60 {
		c.Do("POST", "/v0/toys", Toy{Name: "x" + string(rune('a'+i/26)) + string(rune('a'+i%26))})
	}
	var all []Toy
	if got := c.Do("GET", "/v0/toys", nil, "Blaxel-Version", ""); json.Unmarshal(got.Body, &all) != nil || len(all) != 67 {
		t.Errorf("an old client gets %d of 67", len(all))
	}
	if got := c.Do("GET", "/v0/toys", nil, "X-Blaxel-Workspace",
		"empty"); !strings.HasPrefix(string(got.Body), `{"data":[],"meta":{"hasMore":false,"total":0}}`) {
		t.Errorf("nothing: %s", got.Body)
	}
}

var discard = slog.New(slog.DiscardHandler)

type routes []api.Route

func (r routes) Routes() []api.Route { return r }

func TestMistakesInRoutes(t *testing.T) {
	do := func(context.Context, *api.Request) (any, error) { return nil, nil }
	for name, r := range map[string]routes{
		"twice":       {{Method: "GET", Path: "/a/{b}", ID: "A", Reply: "", Do: do}, {Method: "GET", Path: "/a/{c}", ID: "B", Reply: "", Do: do}},
		"no function": {{Method: "GET", Path: "/a", ID: "A", Reply: ""}},
		"wrong tag": {{Method: "GET", Path: "/a", ID: "A", Do: do, Reply: struct {
			N int `json:"n" minimum:"x"`
		}{}}},
	} {
		if _, err := api.New(api.Options{}, r); !errs.Is(err, errs.Invalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// closeReporter closes a channel when its listener is closed.
type closeReporter struct {
	net.Listener
	closed chan struct{}
}

func (l closeReporter) Close() error {
	close(l.closed)
	return l.Listener.Close()
}

// A server that ends answers the requests that it has.
func TestServe(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, end := context.WithCancel(t.Context())
	arrived, closed, ended := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	h := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		close(arrived)
		<-closed // the shutdown has begun
		fmt.Fprint(w, "done")
	})
	go func() { ended <- api.Serve(ctx, closeReporter{l, closed}, h, discard) }()
	go func() { <-arrived; end() }()
	r, err := http.Get("http://" + l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	if r.StatusCode != 200 {
		t.Errorf("status %d", r.StatusCode)
	}
	if err := <-ended; err != nil {
		t.Error(err)
	}
}

func FuzzRequests(f *testing.F) {
	server, err := api.New(api.Options{Who: apitest.Admin}, newToys())
	if err != nil {
		f.Fatal(err)
	}
	f.Add("toys", "limit=2&cursor=eyJhdCI6eyJjIjoiMjAyNi0wMS0wMVQwMDowMDowMFoiLCJuIjoiYSJ9fQ", `{"name":"a","parts":[{"size":1}]}`)
	f.Add("toys/a%2fb", "anchor=end&q=%ff", `{"name":null}`)
	f.Add("play", "", `{"parts":{"a":[]},"labels":[1],"extra":{"a":1e999}}`)
	f.Fuzz(func(t *testing.T, path, query, body string) {
		for _, method := range []string{"GET", "POST"} {
			r := httptest.NewRequest(method, "/v0/", strings.NewReader(body))
			r.URL.RawPath, r.URL.RawQuery = "/v0/"+path, query
			r.URL.Path, err = url.PathUnescape(r.URL.RawPath)
			if err != nil {
				return
			}
			w := httptest.NewRecorder()
			server.ServeHTTP(w, r)
			if !json.Valid(w.Body.Bytes()) || w.Code == 500 && !strings.Contains(path, "panic") && !strings.Contains(path, "wrong") {
				t.Errorf("%d %q", w.Code, w.Body)
			}
		}
	})
}
