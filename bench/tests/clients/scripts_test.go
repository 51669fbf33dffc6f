package clients

import (
	"bufio"
	"fmt"
	"net/http"
	"path/filepath"
	"testing"

	"agentdrive/bench/cluster"
)

// scriptProject reuses the image that jobCommands has built, which runs $SCRIPT.
func scriptProject(t *testing.T, kind, name, script, settings string) string {
	return projectDir(t, map[string]string{"blaxel.toml": fmt.Sprintf(
		"type = %q\nname = %q\nimage = 'job/script'\nenv.SCRIPT = 'python3 -u -c \"$PROGRAM\"'\nenv.PROGRAM = %q\nruntime.memory = 256\n%s",
		kind, name, script, settings)})
}

// withScript replaces the main program of a client's command line.
func withScript(program []string, name string) []string {
	last := &program[len(program)-1]
	*last = filepath.Join(filepath.Dir(*last), name)
	return program
}

func driveTrigger(t *testing.T, c *cluster.Cluster) {
	project := scriptProject(t, "job", "intake", `
import json, os, urllib.request
[task] = json.load(urllib.request.urlopen(os.environ["BL_EXECUTION_DATA_URL"]))["tasks"]
for path in task["paths"]:
    if os.path.isfile("/in" + path):
        open("/in/seen", "w").close()
        print(task["authors"], "got", path, open("/in" + path).read())`, `
drives = [{name = "uploads", mountPath = "/in"}]
triggers = [{type = "drive", configuration = {drive = "uploads", drivePath = "/inbox"}}]`)
	refuses(t, c, "create it first", "deploy", project)
	do(t, c, "drive", "create", "uploads")
	do(t, c, "drive", "set", "uploads", "--history", "1h")
	do(t, c, "deploy", project)
	do(t, c, "sandbox", "create", "uploader", "--memory", "256", "--drive", "uploads=/up")
	do(t, c, "sandbox", "exec", "uploader", "mkdir /up/inbox; echo hello >/up/inbox/a; sync /up/inbox/a")
	awaitJobLog(t, c, "intake", "['sandbox/uploader'] got /inbox/a hello", 1)
	wantLastAuthor(t, c, "uploads", "job/intake")
	do(t, c, "job", "delete", "intake")
	do(t, c, "sandbox", "delete", "uploader")
}

func stdioFunction(t *testing.T, c *cluster.Cluster) {
	const stdio = "runtime.transport = 'stdio'"
	do(t, c, "deploy", scriptProject(t, "function", "shout", `
import json, sys
for request in map(json.loads, sys.stdin):
    if "id" not in request:
        continue
    result = {"tools": [{"name": "shout", "inputSchema": {"type": "object"}}]}
    if request["method"] == "initialize":
        result = {"protocolVersion": "2024-11-05", "capabilities": {"tools": {}}, "serverInfo": {"name": "shout", "version": "1"}}
    elif request["method"] == "tools/call":
        result = {"content": [{"type": "text", "text": request["params"]["arguments"]["text"].upper()}]}
    print(json.dumps({"jsonrpc": "2.0", "id": request["id"], "result": result}))`, stdio))
	refuses(t, c, "exited with code", "deploy", scriptProject(t, "function", "shout", "print('Starting')", stdio))
	do(t, c, "deploy", scriptProject(t, "job", "noop", "pass", ""))
	cases(t, c, withScript(javascript(t), "deployed.mjs"))
	do(t, c, "function", "delete", "shout")
	do(t, c, "job", "delete", "noop")
}

// streamingAgent reads the start of a response that never ends.
func streamingAgent(t *testing.T, c *cluster.Cluster) {
	url := read[struct{ URL string }](t, c, "deploy", scriptProject(t, "agent", "stream", `
import os, socket
client, _ = socket.create_server(("", int(os.environ["PORT"]))).accept()
client.recv(65536)
client.sendall(b"HTTP/1.0 200 OK\r\n\r\nfirst\n")
client.recv(1)`, "public = true")).URL
	res, err := (&http.Client{Timeout: casesLimit}).Get(url)
	if err != nil {
		t.Fatal(err)
	}
	line, err := bufio.NewReader(res.Body).ReadString('\n')
	res.Body.Close()
	if line != "first\n" {
		t.Errorf("got %q, %v", line, err)
	}
	do(t, c, "agent", "delete", "stream")
}
