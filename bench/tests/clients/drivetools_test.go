package clients

import (
	"encoding/json"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/modelcontextprotocol/go-sdk/mcp"

	"agentdrive/bench/cluster"
)

// toolClient is the official MCP client.
type toolClient struct {
	t *testing.T
	*mcp.ClientSession
}

func connectTools(t *testing.T, transport mcp.Transport) toolClient {
	t.Helper()
	session, err := mcp.NewClient(&mcp.Implementation{Name: "test"}, nil).Connect(t.Context(), transport, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { session.Close() })
	return toolClient{t, session}
}

// want checks the answer of a tool. A failure starts with "error: ".
func (c toolClient) want(tool, args, want string) {
	c.t.Helper()
	var got string
	if r, err := c.CallTool(c.t.Context(), &mcp.CallToolParams{Name: tool, Arguments: json.RawMessage(args)}); err != nil {
		got = "error: " + err.Error()
	} else if r.IsError {
		got = "error: " + r.Content[0].(*mcp.TextContent).Text
	} else {
		got = r.Content[0].(*mcp.TextContent).Text
	}
	text, fails := strings.CutPrefix(want, "error: ")
	if fails != strings.HasPrefix(got, "error: ") || !strings.Contains(got, text) {
		c.t.Errorf("%s %s: got %s, want %s", tool, args, got, want)
	}
}

// staysInside expects a client that is confined to /sub.
func (c toolClient) staysInside() {
	c.t.Helper()
	c.want("read", `{"path":"../secret"}`, `error: ".."`)
	c.want("read", `{"path":"/secret"}`, "error: does not exist")
	c.want("read", `{"path":"up/secret"}`, "error: symbolic link")
	c.want("write", `{"path":"up/new","content":""}`, "error: symbolic link")
	c.want("snapshot", `{"name":"mine"}`, "error: snapshot")
}

type withBearer string

func (token withBearer) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Header.Set("Authorization", "Bearer "+string(token))
	return http.DefaultTransport.RoundTrip(r)
}

// driveTools covers a drive's MCP server over both transports, and permissions there and in the console.
func driveTools(t *testing.T, c *cluster.Cluster) {
	b := bl{t: t, env: read[map[string]string](t, c, "env")}
	api := b.env["BL_API_URL"]
	url := api + "/drives/tools"
	do(t, c, "drive", "create", "tools")
	do(t, c, "sandbox", "create", "tools", "--memory", "256", "--drive", "tools=/work")
	defer do(t, c, "sandbox", "delete", "tools")
	do(t, c, "sandbox", "exec", "tools", "cd /work; mkdir sub; echo one >sub/f; echo hidden >secret; ln -s .. sub/up")
	var account struct {
		ID string `json:"client_id"`
	}
	b.ask("POST", api+"/service_accounts", `{"name":"editor"}`, &account)
	var key struct{ APIKey string }
	b.ask("POST", api+"/service_accounts/"+account.ID+"/api_keys", `{"name":"mcp"}`, &key)
	permit := func(rule string) {
		b.ask("PUT", url, `{"metadata":{},"spec":{"permissions":[{"labels":{"blaxel-type":"sandbox"}}`+rule+`]}}`, nil)
	}
	request := func(key, method, path, want string) {
		t.Helper()
		if got := fetchObject(t, method, url+path, key); !strings.Contains(got, want) {
			t.Errorf("%s %s: %s, want %s", method, path, got, want)
		}
	}

	remote := connectTools(t, &mcp.StreamableClientTransport{Endpoint: url + "/mcp", HTTPClient: &http.Client{Transport: withBearer(key.APIKey)}})
	remote.want("fork", `{"name":"tools-try"}`, "tools-try")
	remote.want("edit", `{"fork":"tools-try","path":"/sub/f","oldString":"one","newString":"two"}`, "version")
	remote.want("merge", `{"fork":"tools-try"}`, `"applied":true`)
	wantOutput(t, c, "tools", "cat /work/sub/f", "two")
	request("wrong", "POST", "/mcp", "401")
	fromPage, err := http.NewRequest("POST", url+"/mcp", nil)
	if err != nil {
		t.Fatal(err)
	}
	fromPage.Header.Set("Origin", "https://page.test")
	answer, err := withBearer(key.APIKey).RoundTrip(fromPage)
	if err != nil {
		t.Fatal(err)
	}
	answer.Body.Close()
	if answer.StatusCode != http.StatusForbidden {
		t.Errorf("a request from another origin: %s", answer.Status)
	}
	request(key.APIKey, "POST", "/mcp?path=/sub", "unknown query parameter")

	permit(`,{"labels":{"blaxel-name":"editor"},"path":"/sub"}`)
	remote.want("edit", `{"path":"/f","oldString":"two","newString":"three"}`, "version")
	wantOutput(t, c, "tools", "cat /work/sub/f", "three")
	remote.staysInside()
	request(key.APIKey, "GET", "/files", `"total":1`)
	request(key.APIKey, "GET", "/content?path=/sub/f", "200 OK")
	request(key.APIKey, "PUT", "/content?path=/sub/new", "204")
	request(key.APIKey, "GET", "/content?path=/sub/up/secret", "400")
	request(key.APIKey, "GET", "/archive?path=/sub", "200 OK")
	request(key.APIKey, "GET", "/archive?path=/sub/up", "400")
	for _, refused := range []string{
		"GET /content?path=/secret", "GET /content?path=/sub/../secret", "GET /files?path=/subway", "PUT /content?path=/new", "DELETE /files?path=/secret",
		"DELETE /folders?path=/sub", "POST /folders?path=/subway", "PUT /content?path=/other/new", "POST /rename?path=/secret&to=/sub/mine", "POST /rename?path=/sub/f&to=/f", "GET /diff?from=tools-try",
		"GET /archive", "GET /archive?path=/sub/..", "PUT /archive", "PUT /archive?path=/subway",
	} {
		method, path, _ := strings.Cut(refused, " ")
		request(key.APIKey, method, path, "403")
	}
	permit(`,{"labels":{"blaxel-name":"editor"},"mode":"read"}`)
	remote.want("read", `{"path":"/secret"}`, "hidden")
	remote.want("delete", `{"path":"/secret"}`, "error: permission denied")
	request(key.APIKey, "DELETE", "/files?path=/secret", "403")
	request(key.APIKey, "PUT", "/archive", "403")
	permit("")
	request(key.APIKey, "POST", "/mcp", "403")
	request(key.APIKey, "GET", "/files", "403")
	request(b.env["BL_API_KEY"], "GET", "/content?path=/secret", "200 OK")

	stdio := func(args ...string) toolClient {
		cmd := exec.Command(c.Bin(), append([]string{"mcp", "--data", c.Data}, args...)...)
		cmd.Stderr = t.Output()
		return connectTools(t, &mcp.CommandTransport{Command: cmd})
	}
	token := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(token, []byte(do(t, c, "token", "create", "tools", "--path", "/sub", "--labels", "for=mcp")), 0o600); err != nil {
		t.Fatal(err)
	}
	local := stdio("tools", "--token-file", token)
	local.want("edit", `{"path":"/f","oldString":"three","newString":"four"}`, "version")
	wantOutput(t, c, "tools", "cat /work/sub/f", "four")
	do(t, c, "sandbox", "exec", "tools", `cd /work/sub; mkfifo /tmp/go; exec 8>>log; echo first >&8
		(read line </tmp/go; echo second >&8; exec 8>&-; echo >/tmp/go) </dev/null >/dev/null 2>&1 &`)
	local.want("edit", `{"path":"/log","oldString":"first","newString":"done"}`, "error: open for writing")
	wantOutput(t, c, "tools", "echo >/tmp/go; read line </tmp/go; cat /work/sub/log", "first second")
	local.want("edit", `{"path":"/log","oldString":"first","newString":"done"}`, "version")
	local.staysInside()
	local.want("list", `{"fork":"tools-try"}`, "error: only drive tools")
	refuses(t, c, "outside the token's subtree", "mcp", "tools:/other", "--token-file", token)
	do(t, c, "token", "revoke", "tools", "--labels", "for=mcp")
	local.want("list", `{}`, "error: revoked")

	withKey := stdio("tools:/sub", "--read-only")
	withKey.want("read", `{"path":"/f","fork":"tools-try"}`, "two")
	withKey.want("fork", `{"name":"mine"}`, "error: permission denied")
	withKey.want("delete", `{"path":"/f"}`, "error: permission denied")
}
