package clients

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/modelcontextprotocol/go-sdk/mcp"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/testacl"
	"agentdrive/metaserver/meta"
)

// keepWriting adds a numbered file and a line in each round, until /tmp/stop exists.
const keepWriting = `set -e; cd /work; i=0
until [ -e /tmp/stop ]; do i=$((i+1)); echo $i >$BL_NAME/$i; echo $i >>$BL_NAME.log; echo $i >/tmp/n; mv /tmp/n /tmp/rounds; sleep 0.02; done`

const (
	awaitRounds = `rounds() { cat /tmp/rounds 2>/dev/null || echo 0; }; n=$(($(rounds)+5))
for i in $(seq 600); do [ $(rounds) -lt $n ] || exit 0; sleep 0.1; done; exit 1`
	checkRounds = `set -e; cd /work; n=$(cat /tmp/rounds); seq $n | cmp - $BL_NAME.log; (cd $BL_NAME; cat $(seq $n)) | cmp - $BL_NAME.log`
)

// driveUndo takes back one of three sandboxes that work in one git repository.
func driveUndo(t *testing.T, c *cluster.Cluster) {
	const git = "git -c user.name=agent -c user.email=agent@localhost"
	run := func(sandbox, script string) { do(t, c, "sandbox", "exec", sandbox, "set -e; cd /work; "+script) }
	do(t, c, "drive", "create", "repo")
	for _, name := range []string{"red", "green", "blue"} {
		do(t, c, "sandbox", "create", name, "--memory", "256", "--drive", "repo=/work")
		defer do(t, c, "sandbox", "delete", name)
	}
	run("green", "mkdir -p src/lib green blue; echo main >src/main.go; echo lib >src/lib/lib.go; seq 9 >shared; git init -qb main; git add .; "+git+" commit -qm base")
	do(t, c, "drive", "set", "repo", "--history", "7d")

	others := []string{"green", "blue"}
	var writers errgroup.Group
	for _, name := range others {
		writers.Go(func() error {
			if r := cluster.Exec(t.Context(), c.Root, casesLimit, nil, c.Bin(), "sandbox", "exec", "--data", c.Data, name, keepWriting); r.Code != 0 {
				return fmt.Errorf("%v", r)
			}
			return nil
		})
	}
	othersWrite := func() {
		for _, name := range others {
			run(name, awaitRounds)
		}
	}
	othersWrite()
	run("green", "echo green >>src/main.go; sed -i s/1/green/ shared")
	run("blue", "echo blue >src/blue.go")
	run("red", "rm -rf src; seq 9 | sed 's/1/green/; s/[345]/red/' >shared")
	run("blue", "sed -i s/9/blue/ shared; mkdir src; echo later >src/later.go; git add src/later.go; "+git+" commit -qm later")
	othersWrite()
	do(t, c, "drive", "undo", "repo", "--by", "sandbox/red")
	othersWrite()
	for _, name := range others {
		run(name, "touch /tmp/stop")
	}
	if err := writers.Wait(); err != nil {
		t.Fatal(err)
	}

	for _, name := range others {
		run(name, checkRounds)
		wantOutput(t, c, name, "cd /work; cat shared src/main.go src/lib/lib.go src/blue.go src/later.go", "green 2 3 4 5 6 7 8 blue main green lib blue later")
	}
	wantOutput(t, c, "red", "cd /work; git fsck --strict --no-dangling 2>&1; git log --format=%s; git status --short src shared", "later base M shared M src/main.go ?? src/blue.go")
}

// driveAuthors writes with each kind of credential, and uses the history through the REST API.
func driveAuthors(t *testing.T, c *cluster.Cluster) {
	b := bl{t: t, env: read[map[string]string](t, c, "env")}
	api := b.env["BL_API_URL"]
	url := api + "/drives/authors"
	do(t, c, "drive", "create", "authors")
	do(t, c, "sandbox", "create", "author", "--memory", "256", "--drive", "authors=/work")
	defer do(t, c, "sandbox", "delete", "author")
	do(t, c, "sandbox", "exec", "author", "mkdir /work/sub; echo one >/work/sub/f")
	var retention struct{ MaxBytes uint64 }
	b.ask("PUT", url+"/retention", `{"keep":"2d","maxBytes":1000000}`, nil)
	b.ask("PUT", url+"/retention", `{"keep":"1d"}`, &retention)
	if retention.MaxBytes != 1000000 {
		t.Errorf("the limit is %d", retention.MaxBytes)
	}
	request := func(key, method, url, want string) {
		t.Helper()
		if got := fetchObject(t, method, url, key); !strings.Contains(got, want) {
			t.Errorf("%s %s: %s, want %s", method, url, got, want)
		}
	}
	wantAuthor := func(path, want string) {
		t.Helper()
		var log struct {
			Entries []struct{ Author, Via string }
		}
		b.ask("GET", url+"/log?limit=1&path="+path, "", &log)
		if len(log.Entries) != 1 || !strings.HasPrefix(log.Entries[0].Author+" "+log.Entries[0].Via, want) {
			t.Errorf("%s: got %+v, want %s", path, log.Entries, want)
		}
	}

	var key struct{ APIKey string }
	for _, name := range []string{"first", "second"} { // the S3 endpoint shares sessions between equal rights
		var account struct {
			ID string `json:"client_id"`
		}
		b.ask("POST", api+"/service_accounts", fmt.Sprintf(`{"name":%q}`, name), &account)
		b.ask("POST", api+"/service_accounts/"+account.ID+"/api_keys", `{"name":"key"}`, &key)
		owner := bl{t: t, env: map[string]string{"BL_API_URL": api, "BL_API_KEY": key.APIKey, "BL_WORKSPACE": b.env["BL_WORKSPACE"]}}
		var drive struct{ State struct{ S3URL string } }
		var token struct {
			Text string `json:"access_token"`
		}
		owner.ask("GET", url, "", &drive)
		owner.ask("POST", url+"/access-token", "", &token)
		request(token.Text, "PUT", drive.State.S3URL+"/s3-"+name, "200")
		wantAuthor("/s3-"+name, "service-account/"+name)
	}
	request(key.APIKey, "PUT", url+"/content?path=/rest", "204")
	wantAuthor("/rest", "service-account/second")
	mount := c.Mount("authors", "authors", "--acl", "--as", "owner")
	if err := unix.Setxattr(mount+"/rest", meta.XattrAccessACL, []byte(testacl.OneUser), 0); err != nil {
		t.Fatal(err)
	}
	request(key.APIKey, "GET", url+"/log?limit=1", `:owner"`)
	request(key.APIKey, "PUT", url+"/content?path=/rest&replace=true", "204")
	if _, err := unix.Getxattr(mount+"/rest", meta.XattrAccessACL, nil); err != nil {
		t.Errorf("the ACL of a replaced file: %v", err)
	}
	do(t, c, "umount", mount)
	tools := connectTools(t, &mcp.StreamableClientTransport{Endpoint: url + "/mcp", HTTPClient: &http.Client{Transport: withBearer(key.APIKey)}})
	tools.want("write", `{"path":"/mcp","content":"x"}`, "version")
	wantAuthor("/mcp", "service-account/second")
	named := connectTools(t, &mcp.StreamableClientTransport{Endpoint: url + "/mcp?as=helper", HTTPClient: &http.Client{Transport: withBearer(key.APIKey)}})
	named.want("write", `{"path":"/helper","content":"x"}`, "version")
	named.want("log", `{}`, `"you":"service-account/second:helper"`)
	named.want("undo", `{"by":"service-account/second:helper"}`, `"removed":1`)
	do(t, c, "sandbox", "exec", "author", "touch /work/sub/f")
	request(key.APIKey, "GET", url+"/log?limit=1", `"actor":"sandbox/author:/work"`)
	tools.want("undo", `{"by":"service-account/first"}`, `"applied":true`)
	wantAuthor("/s3-first", "service-account/second undo/service-account/first")

	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, []byte(do(t, c, "token", "create", "authors")), 0o600); err != nil {
		t.Fatal(err)
	}
	do(t, c, "cp", file, "authors:/key")
	wantAuthor("/key", "host/")
	do(t, c, "cp", file, "authors:/token", "--token-file", file)
	wantAuthor("/token", "token/")

	const call = `curl -s -H "Authorization: Bearer $(echo $BL_CLIENT_CREDENTIALS | base64 -d | cut -d: -f2)" -H 'Content-Type: application/json' -o /dev/null -w '%{http_code}' $BL_API_URL/drives/authors`
	var log struct{ Entries []struct{ Time string } }
	b.ask("GET", url+"/log?limit=1", "", &log)
	do(t, c, "sandbox", "exec", "author", "echo two >>/work/sub/f")
	wantAuthor("/sub/f", "sandbox/author ")
	request(key.APIKey, "GET", url+"/patch?by=sandbox/author&path=/sub/f", `one\n+two`)
	wantOutput(t, c, "author", call+`/retention -XPUT -d '{"keep":"0"}'`, "403")
	wantOutput(t, c, "author", call+fmt.Sprintf(`/restore -d '{"path":"/sub/f","at":%q}'; echo; cat /work/sub/f`, log.Entries[0].Time), "200 one")
	wantAuthor("/sub/f", "sandbox/author restore")

	b.ask("PUT", url, `{"metadata":{},"spec":{"permissions":[{"labels":{"blaxel-name":"second"},"path":"/sub"}]}}`, nil)
	for _, route := range []string{"/log", "/diff?by=service-account/second"} {
		if got := fetchObject(t, "GET", url+route, key.APIKey); !strings.Contains(got, "200 OK") || strings.Contains(got, "/rest") {
			t.Errorf("%s for a subtree: %s", route, got)
		}
	}
	request(key.APIKey, "GET", url+"/patch?by=service-account/second&path=/mcp", "404")
}

// wantLastAuthor checks the newest entry in a drive's history.
func wantLastAuthor(t *testing.T, c *cluster.Cluster, drive, want string) {
	t.Helper()
	got := read[struct{ Changes []struct{ Author string } }](t, c, "drive", "log", drive, "--limit", "1").Changes
	if len(got) != 1 || got[0].Author != want {
		t.Errorf("the last change of %s: got %+v, want %s", drive, got, want)
	}
}
