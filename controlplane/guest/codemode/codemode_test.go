package codemode

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/modelcontextprotocol/go-sdk/mcp"

	"agentdrive/internal/testing/need"
)

func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "confine" {
		fmt.Println(Confine(os.Args[2:]))
		os.Exit(1)
	}
	m.Run()
}

const document = `
openapi: 3.0.0
info: {title: Pets}
servers: [{url: "/{v}", variables: {v: {default: api}}}]
paths:
  /pets:
    get:
      responses:
        200: {content: {application/json: {schema: {$ref: "#/components/schemas/Pet"}}}}
components:
  schemas:
    Pet: {properties: {name: {type: string}, parent: {$ref: "#/components/schemas/Pet"}}}
  securitySchemes:
    ApiKeyAuth: {type: apiKey, in: header, name: X-Key}
    query-key: {type: apiKey, in: query, name: key}
    Bearer: {type: http, scheme: bearer}
    Basic: {type: http, scheme: basic}
    OAuth: {type: oauth2}
    OIDC: {type: openIdConnect}
`

func pets(t *testing.T) string {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		switch r.URL.Path {
		case "/openapi.yaml":
			fmt.Fprint(w, document)
		case "/api/pets":
			fmt.Fprintf(w, "%s [%s%s%s] %s", r.Method, r.Header.Get("Authorization"), r.Header.Get("X-Key"), r.URL.Query().Get("key"), body)
		case "/api/next":
			fmt.Fprint(w, r.URL)
		default:
			fmt.Fprint(w, "<html>")
		}
	}))
	t.Cleanup(s.Close)
	return s.URL
}

func TestCredentials(t *testing.T) {
	base := pets(t)
	for variable, want := range map[string]string{
		"AUTH_APIKEYAUTH": "[a:b]", "AUTH_QUERY_KEY": "[a:b]", "AUTH_BEARER": "[Bearer a:b]", "AUTH_BASIC": "[Basic YTpi]",
		"AUTH_OAUTH": "[Bearer a:b]", "AUTH_OIDC": "[Bearer a:b]", "AUTH_TYPO": "it has: AUTH_APIKEYAUTH, ",
	} {
		var reply exchange
		api, err := Load(t.Context(), map[string]string{"OPENAPI_REFERENCE": base + "/openapi.yaml", variable: "a:b"})
		if err == nil {
			reply, err = api.fetch(t.Context(), exchange{Method: "GET", URL: base + "/api/pets"})
		}
		if got := fmt.Sprint(string(reply.Body), err); !strings.Contains(got, want) {
			t.Errorf("%s: %s", variable, got)
		}
	}
	if _, err := Load(t.Context(), map[string]string{"OPENAPI_REFERENCE": base}); !strings.Contains(fmt.Sprint(err), "not of a web page") {
		t.Errorf("a web page: %v", err)
	}
}

func TestScripts(t *testing.T) {
	need.Admin(t)
	need.Programs(t, "node")
	base, other := pets(t), httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("a script reached another server") }))
	defer other.Close()
	t.Setenv("AUTH_QUERY_KEY", "s3cr3t")
	api, err := Load(t.Context(), map[string]string{"OPENAPI_REFERENCE": base + "/openapi.yaml", "AUTH_QUERY_KEY": "s3cr3t"})
	self, selfErr := os.Executable()
	if err != nil || selfErr != nil {
		t.Fatal(err, selfErr)
	}
	near, far := mcp.NewInMemoryTransports()
	if _, err := NewServer(api, []string{self, "confine"}).Connect(t.Context(), far, nil); err != nil {
		t.Fatal(err)
	}
	session, err := mcp.NewClient(&mcp.Implementation{Name: "test"}, nil).Connect(t.Context(), near, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer session.Close()
	for _, c := range []struct{ tool, code, want string }{
		{
			"search", `async () => spec.paths["/pets"].get.responses[200].content["application/json"].schema`,
			`false {"properties":{"name":{"type":"string"},"parent":"[Circular]"}}`,
		},
		{"search", `console.log("hi"); return Object.keys(spec.paths);`, "false [\"/pets\"]hi\n"},
		{"search", `fetch("/pets")`, "true search cannot call the API"},
		{"search", `"x".repeat(1e6)`, "true Error: the result exceeds"},
		{"search", `() => {`, "true SyntaxError"},
		{
			"execute",
			`Promise.all([fetch("/pets", {method: "POST", body: "é"}), fetch(baseUrl + "/next")].map(async r => (await r).text()))`,
			`false ["POST [s3cr3t] é","/api/next?key="]`,
		},
		{"execute", `fetch("` + other.URL + `")`, "true TypeError: fetch failed: scripts can reach only " + base + "/api"},
		{"execute", `new Promise(done => require("http").get("` + other.URL + `").on("error", e => done(e.code)))`, "false EPERM"},
		{
			"execute",
			`[process.getuid() > 0, Object.keys(process.env), require("child_process").spawnSync("true", {stdio: "ignore"}).error.code]`,
			`false [true,["PATH"],"EPERM"]`,
		},
	} {
		result, err := session.CallTool(t.Context(), &mcp.CallToolParams{Name: c.tool, Arguments: arguments{c.code}})
		if err != nil {
			t.Fatal(err)
		}
		got := fmt.Sprint(result.IsError, " ")
		for _, part := range result.Content {
			got += part.(*mcp.TextContent).Text
		}
		if !strings.HasPrefix(got, c.want) {
			t.Errorf("%s: %.500s", c.code, got)
		}
	}

	s := &server{api: api, launcher: []string{self, "confine"}, users: make(chan int, 1)}
	s.users <- firstUser
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	if _, err := s.run(ctx, "for (;;);", false, io.Discard); err == nil || len(s.users) != 1 {
		t.Errorf("an endless script: %v", err)
	}
}
