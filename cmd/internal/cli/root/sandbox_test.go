package root

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/workload"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/plane"
)

// platformOf makes a data directory whose control plane and gateway are h.
func platformOf(t *testing.T, h http.HandlerFunc) string {
	s := httptest.NewServer(h)
	t.Cleanup(s.Close)
	data, addr := t.TempDir(), strings.TrimPrefix(s.URL, "http://")
	if err := plane.In(cluster.Dir(data)).Store(plane.Config{API: addr, Gateway: addr, Regions: "local"}); err != nil {
		t.Fatal(err)
	}
	return data
}

func TestSandboxCommands(t *testing.T) {
	const one = `{"metadata":{"name":"s1","url":"http://x"},"spec":{"runtime":{"image":"i","memory":512}},"status":"DEPLOYED"}`
	var seen []string
	data := platformOf(t, func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil {
			t.Error(err)
		}
		seen = append(seen, r.Method+" "+r.URL.RequestURI()+" "+string(body))
		switch {
		case r.URL.Path == "/v0/sandboxes" && r.Method == http.MethodGet && r.URL.Query().Get("cursor") == "":
			fmt.Fprintf(w, `{"data":[%s],"meta":{"nextCursor":"more"}}`, one)
		case r.URL.Path == "/v0/sandboxes" && r.Method == http.MethodGet:
			fmt.Fprintf(w, `{"data":[%s],"meta":{}}`, strings.Replace(one, "s1", "s2", 1))
		case r.URL.Path == "/v0/sandboxes/none":
			w.WriteHeader(404)
			fmt.Fprint(w, `{"error":"there is no sandbox none","code":404}`)
		case strings.Contains(string(body), `"driveName":"none"`):
			w.WriteHeader(404)
			fmt.Fprint(w, `{"error":"there is no drive none"}`)
		default:
			fmt.Fprint(w, one)
		}
	})
	r := runApp(fakeDeps(), nil, "sandbox", "create", "s1", "--memory", "512", "-l", "a=b", "--label", "c=d=e", "-e", "X=1", "--data", data)
	if r.code != 0 || r.out != "s1\n" || !strings.Contains(seen[0], `"labels":{"a":"b","c":"d=e"}`) ||
		!strings.Contains(seen[0], `"envs":[{"name":"X","value":"1"}]`) {
		t.Errorf("%v\n%v", r, seen)
	}
	seen = nil
	r = runApp(fakeDeps(), nil, "sandbox", "create", "s1", "--drive", "d/a/b=/mnt/x/y", "-d", "d=/mnt/x", "--data", data)
	if want := []string{
		`POST /default/sandboxes/s1/drives/mount {"driveName":"d","drivePath":"/","mountPath":"/mnt/x"}`,
		`POST /default/sandboxes/s1/drives/mount {"driveName":"d","drivePath":"/a/b","mountPath":"/mnt/x/y"}`,
	}; r.code != 0 || len(seen) != 3 || !slices.Equal(seen[1:], want) {
		t.Errorf("%v\n%v", r, seen)
	}
	var list struct{ Sandboxes []workload.Info }
	runApp(fakeDeps(), nil, "sandbox", "list", "--json", "--data", data).decode(t, &list)
	if len(list.Sandboxes) != 2 || list.Sandboxes[1].Name != "s2" || list.Sandboxes[0].Memory != 512 {
		t.Errorf("%+v", list)
	}
	if r := runApp(fakeDeps(), nil, "sandbox", "delete", "none", "--data", data); r.code != cli.ExitNotFound ||
		!strings.Contains(r.err, "there is no sandbox none") {
		t.Error(r)
	}
	if r := runApp(fakeDeps(), nil, "sandbox", "create", "s1", "--drive", "none=/x", "--data",
		data); r.code != cli.ExitNotFound || !strings.Contains(r.err, "there is no drive none") {
		t.Error(r)
	}
	if r := runApp(fakeDeps(), nil, "sandbox", "create", "-e", "X", "--data", data); r.code != cli.ExitUsage {
		t.Error(r)
	}
}

// Sandboxes outlive an upgrade, and the released guest streams text only.
func TestExecWithReleasedGuest(t *testing.T) {
	result, err := json.Marshal(`{"name":"p","status":"failed","exitCode":3,"stdout":"out\n","stderr":"bad\n"}`)
	if err != nil {
		t.Fatal(err)
	}
	var line string
	data := platformOf(t, func(w http.ResponseWriter, r *http.Request) {
		var in struct{ Command string }
		if err := json.NewDecoder(r.Body).Decode(&in); err != nil || r.URL.Path != "/default/sandboxes/s1/process" {
			t.Errorf("%v %s", err, r.URL)
		}
		line = in.Command
		fmt.Fprintf(w, `{"type":"stdout","data":"out\n"}`+"\n"+`{"type":"keepalive"}`+"\n"+
			`{"type":"stderr","data":"bad\n"}`+"\n"+`{"type":"result","data":%s}`+"\n", result)
	})
	r := runApp(fakeDeps(), nil, "sandbox", "exec", "s1", "--data", data, "--", "ls", "-l", "it's")
	if r.code != 3 || r.out != "out\n" || !strings.HasSuffix(r.err, "recreate the sandbox to fix this\nbad\n") || line != `'ls' '-l' 'it'\''s'` {
		t.Errorf("%v\n%s", r, line)
	}
	var p plane.Process
	r = runApp(fakeDeps(), nil, "sandbox", "exec", "s1", "ls | wc", "--json", "--data", data)
	r.decode(t, &p)
	if r.code != 3 || p.Stdout != "out\n" || line != "ls | wc" {
		t.Errorf("%v\n%s", r, line)
	}
}
