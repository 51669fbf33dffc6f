package clients

import (
	"archive/zip"
	"bytes"
	"cmp"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"agentdrive/bench/cluster"
)

// deploy sends a spec and then the source of a Python program, and returns the deployed resource.
func (b bl) deploy(c *cluster.Cluster, kind, name, spec, manifest, program string) (shown string) {
	send := func(method, url string, body io.Reader) http.Header {
		req, _ := http.NewRequest(method, url, body) // the URLs are the server's
		req.Header.Set("Authorization", "Bearer "+b.env["BL_API_KEY"])
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			b.t.Fatal(err)
		}
		defer res.Body.Close()
		text, _ := io.ReadAll(res.Body)
		if res.StatusCode != http.StatusOK {
			b.t.Fatalf("%s: %s %s", url, res.Status, text)
		}
		return res.Header
	}
	var source bytes.Buffer
	z := zip.NewWriter(&source)
	if err := cmp.Or(z.AddFS(fstest.MapFS{
		"Dockerfile":  {Data: []byte("FROM blaxel/py-app\nCOPY main.py /\nCMD python3 -u /main.py")},
		"blaxel.toml": {Data: []byte(manifest)}, "main.py": {Data: []byte(program)},
	}), z.Close()); err != nil {
		b.t.Fatal(err)
	}
	reply := send("POST", b.env["BL_API_URL"]+"/"+kind+"s?upload=true", strings.NewReader(`{"metadata": {"name": "`+name+`"}, "spec": `+spec+`}`))
	send("PUT", reply.Get("X-Blaxel-Upload-Url"), &source)
	for start := time.Now(); time.Since(start) < casesLimit; time.Sleep(250 * time.Millisecond) {
		if shown = do(b.t, c, kind, "get", name); strings.Contains(shown, "DEPLOYED") || strings.Contains(shown, "FAILED") {
			return shown
		}
	}
	b.t.Fatalf("the deployment does not end: %s", shown)
	return ""
}

// sampleSettings deploys the settings of bl's sample blaxel.toml as bl sends them. The
// job calls the private agent with its own identity.
func sampleSettings(t *testing.T, c *cluster.Cluster) {
	b := bl{t: t, env: read[map[string]string](t, c, "env")}
	agent := b.deploy(c, "agent", "hooked", `{"runtime": {"memory": 256}, "triggers": [
		{"type": "http", "configuration": {"path": "/webhook", "authenticationType": "public"}}, {"type": "http-async"}]}`,
		`triggers = [{type = "http"}, {type = "http-async", timeout = "7m"}]`, `
import http.server, os
os.chdir("/")
http.server.HTTPServer(("", int(os.environ["PORT"])), http.server.SimpleHTTPRequestHandler).serve_forever()`)
	job := b.deploy(c, "job", "sample", `{"runtime": {"memory": 256}, "triggers": [{"type": "schedule"}],
		"volumes": [{"name": "scratch", "type": "ephemeral", "sizeMb": 2048, "mountPath": "/"}]}`,
		`triggers = [{type = "schedule", schedule = "0 0 29 2 *"}]`, `
import base64, os, shutil, urllib.request as u
assert shutil.disk_usage("/").free > 1 << 30
token = base64.b64decode(os.environ["BL_CLIENT_CREDENTIALS"]).decode().split(":")[1]
u.urlopen(u.Request(os.environ["BL_RUN_URL"] + "/default/agents/hooked/main.py", headers={"Authorization": "Bearer " + token}))`)
	if !strings.Contains(agent, `"timeout": 420`) || !strings.Contains(job, "0 0 29 2 *") {
		t.Errorf("want the timeout and the schedule of the source: %s %s", agent, job)
	}
	for path, want := range map[string]int{"webhook/main.py": http.StatusOK, "agents/hooked/main.py": http.StatusUnauthorized} {
		if res, err := http.Get(b.env["BL_RUN_URL"] + "/default/" + path); err != nil || res.Body.Close() != nil || res.StatusCode != want {
			t.Errorf("anonymous request to %s: %v, %v", path, res, err)
		}
	}
	if r := c.Run("run", "job", "sample"); r.Code != 0 {
		t.Error(r, do(t, c, "job", "logs", "sample"))
	}
	do(t, c, "job", "delete", "sample")
	do(t, c, "agent", "delete", "hooked")
}
