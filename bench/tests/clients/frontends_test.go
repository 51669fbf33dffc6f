package clients

import (
	"encoding/json"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/modelcontextprotocol/go-sdk/mcp"

	"agentdrive/bench/cluster"
)

// behaviour is one row of the table that all clients without a mount must agree with.
// docs/guide/go.md lists the differences.
type behaviour struct {
	name  string
	setup string // a script, run on the mount in an empty directory of user 1000:100
	call  string // "write PATH", which writes "new"; "rename FROM TO"; or "remove PATH"
	check string // a script, run there after the call
	// want is the output of check, after "refused" if the call fails. differs has the
	// released exceptions, by the names of the front ends. "s3" includes its other routes, such as "s3-copy".
	want    string
	differs map[string]string
}

const (
	oldFile = "echo old >f; chown 7:8 f; chmod 604 f; "
	showF   = "stat -c '%a %u:%g' f; cat f; "
	showAll = "find . -mindepth 1 -printf '%P:%y\n' | sort; "
)

var behaviours = []behaviour{
	{"a new file", "", "write f", showF, "644 1000:100 new",
		map[string]string{"s3 mcp": "666 1000:100 new", "cp archive": "640 1000:100 new", "restore": "640 5:6 new"}},
	{"missing parents", "", "write a/b/f", "test ! -e a || stat -c '%a %u:%g' a/b", "755 1000:100",
		map[string]string{"s3 mcp": "777 1000:100", "restore": "750 5:6"}},
	{"a replacement", oldFile, "write f", showF + showAll, "604 7:8 new f:f",
		map[string]string{"cp archive": "640 7:8 new f:f", "restore": "640 5:6 new f:f"}},
	{"a program stays executable", oldFile + "chmod 755 f", "write f", showF, "755 7:8 new",
		map[string]string{"cp archive": "640 7:8 new", "restore": "640 5:6 new"}},
	{"a hard link keeps the old content", oldFile + "ln f g", "write f", "cat g f", "old new", nil},
	{"an ACL stays", oldFile + "setfacl --set u::rw,u:2001:rw,g::-,m::rw,o::- f", "write f", showF + "getfacl -cn f",
		"660 7:8 new user::rw- user:2001:rw- group::--- mask::rw- other::---", nil},
	{"a new file gets the default ACL", "setfacl -d -m u:2001:r .", "write f", "getfacl -cn f | grep 2001 || :", "user:2001:r--",
		map[string]string{"restore": ""}},
	{"a replacement does not", oldFile + "setfacl -d -m u:2001:r .", "write f", "cat f; getfacl -cs f", "new", nil},
	{"user attributes", oldFile + "setfattr -n user.k -v kept f", "write f", "cat f; getfattr --only-values -d f", "new kept",
		map[string]string{"s3 restore": "new"}},
	{"user attributes of a read-only file", oldFile + "setfattr -n user.k -v kept f; chmod 444 f", "write f", "getfattr --only-values -d f", "kept",
		map[string]string{"s3 restore": ""}},
	{"a locked file", oldFile + "mkfifo held free; flock f sh -c 'echo >held; cat free' >/dev/null 2>&1 & cat held", "write f",
		"echo >free; cat f; rm held free; " + showAll, "new f:f", map[string]string{"mcp": "refused old f:f"}},
	{"a directory is not replaced", "mkdir f; touch f/g", "write f", showAll, "refused f/g:f f:d",
		map[string]string{"cp": "f/g:f f/source:f f:d"}},
	{"a path through a file", oldFile, "write f/g", "cat f", "refused old", nil},
	{"a path through a link", "mkdir d; ln -s d link", "write link/f", showAll, "refused d:d link:l",
		map[string]string{"go mcp": "d/f:f d:d link:l"}},
	{"a path through an absolute link", "mkdir d; ln -s $PWD/d link", "write link/f", showAll, "refused d:d link:l", nil},
	{"a link's target is not written", oldFile + "ln -s f link", "write link", "cat f link", "old new",
		map[string]string{"mcp": "new new", "cp stdin": "refused old old"}},
	{"a path with ..", "mkdir d", "write d/../f", showAll, "refused d:d", nil},

	{"a rename", "mkdir d; touch d/f", "rename d e", showAll, "e/f:f e:d", nil},
	{"a rename over a file", oldFile + "echo new >g", "rename g f", "cat f; " + showAll, "new f:f",
		map[string]string{"rest": "refused old f:f g:f"}},
	{"a rename to missing parents", oldFile, "rename f d/f", showAll, "d/f:f d:d", map[string]string{"rest cp": "refused f:f"}},
	{"a rename into itself", "mkdir d", "rename d d/e/f", showAll, "refused d:d", nil},
	{"a rename to a hard link", oldFile + "ln f g", "rename f g", showAll, "refused f:f g:f", nil},

	{"removing a link", oldFile + "ln -s f link", "remove link", showAll, "f:f", nil},
	{"removing a full directory", "mkdir d; touch d/f", "remove d", showAll, "refused d/f:f d:d", map[string]string{"s3": "d/f:f d:d"}},
}

// frontEnd has the calls that a client supports. They get paths of the drive "demo", without the first slash.
type frontEnd map[string]func(paths ...string) error

// TestFrontEnds runs one table through every way to use files without a mount, while a mount
// prepares each case and checks its outcome.
func TestFrontEnds(t *testing.T) {
	cluster.Need(t)
	bin, err := cluster.Build(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	c := cluster.Start(t, cluster.Options{Bin: bin, Platform: []string{}})
	c.Do("drive", "create", "demo")
	mount := c.Mount("demo", "demo", "--acl")
	for name, front := range frontEnds(t, c, mount) {
		t.Run(name, func(t *testing.T) {
			for i, b := range behaviours {
				b.run(t, name, front, mount, fmt.Sprint(name, i))
			}
		})
	}
	t.Run("rest-statuses", func(t *testing.T) { restStatuses(t, c, mount) })
	t.Run("io-fs", func(t *testing.T) { goClient(t, c, mount) })
	t.Run("another-module", func(t *testing.T) { anotherModule(t, c, mount) })
}

func (b behaviour) run(t *testing.T, name string, front frontEnd, mount, dir string) {
	words := strings.Fields(b.call)
	call, paths := front[words[0]], words[1:]
	if call == nil {
		return
	}
	for i := range paths {
		paths[i] = dir + "/" + paths[i]
	}
	shellIn(t, mount, fmt.Sprintf("install -d -o 1000 -g 100 %s; cd %[1]s; %s", dir, b.setup))
	err := call(paths...)
	got := strings.Fields(shellIn(t, filepath.Join(mount, dir), b.check))
	if err != nil {
		got = slices.Insert(got, 0, "refused")
	}
	want := b.want
	name, _, _ = strings.Cut(name, "-")
	for names, other := range b.differs {
		if slices.Contains(strings.Fields(names), name) {
			want = other
		}
	}
	if strings.Join(got, " ") != want {
		t.Errorf("%s: got %q, want %q; the call returned %v", b.name, got, want, err)
	}
}

// restStatuses checks the status that REST gives each kind of error of the shared implementation.
func restStatuses(t *testing.T, c *cluster.Cluster, mount string) {
	shellIn(t, mount, "mkdir -p r/d/e; cd r; touch f d/e/f; ln -s d link; mkfifo pipe")
	env := read[map[string]string](t, c, "env")
	for _, row := range []string{
		"400 GET content?path=/r/d", "400 GET content?path=/r/link", "400 GET content?path=/r/pipe", "404 GET content?path=/r/none",
		"400 GET files?path=/r/f", "400 PUT content?path=/r/d/", "400 PUT content?path=/r/f/g", "204 PUT content?path=/r/new/f",
		"204 POST folders?path=/r/x/y/", "204 POST folders?path=/r/x/y", "200 GET files?path=/r/x/y", "409 POST folders?path=/r/f", "409 POST folders?path=/r/link/x",
		"404 DELETE files?path=/r/none/f", "404 POST rename?path=/r/none/f&to=/r/g", "404 GET files?path=/r/none",
		"409 PUT content?path=/r/f", "409 PUT content?path=/r/d&replace=true", "409 DELETE files?path=/r/d", "404 DELETE files?path=/r/none",
		"404 POST rename?path=/r/none&to=/r/g", "409 POST rename?path=/r/f&to=/r/f", "400 POST rename?path=/r/d&to=/r/d/e/d",
		"400 DELETE folders?path=/r/link", "400 DELETE folders?path=/", "204 DELETE folders?path=/r/d/", "204 DELETE folders?path=/r/d/e",
		"404 GET files?path=/r/d",
	} {
		words := strings.Fields(row)
		if got := fetchObject(t, words[1], env["BL_API_URL"]+"/drives/demo/"+words[2], env["BL_API_KEY"]); !strings.HasPrefix(got, words[0]) {
			t.Errorf("%s: %s", row, got)
		}
	}
}

func shellIn(t *testing.T, dir, script string) string {
	t.Helper()
	r := cluster.Exec(t.Context(), dir, time.Minute, []string{"LC_ALL=C"}, "sh", "-ec", "umask 022; "+script)
	if r.Code != 0 {
		t.Fatal(r)
	}
	return r.Stdout
}

func frontEnds(t *testing.T, c *cluster.Cluster, mount string) map[string]frontEnd {
	// cp and restore take their "new" from this file.
	source, backup := filepath.Join(c.Root, "source"), filepath.Join(c.Root, "backup")
	shellIn(t, mount, "echo new >"+source+"; chmod 640 "+source+"; install -d -m 750 -o 5 -g 6 from; install -m 640 -o 5 -g 6 "+source+" from/f; sync from/f")
	c.Do("backup", backup)
	command := func(args ...string) error {
		if r := c.Run(args...); r.Code != 0 {
			return errors.New(r.Stderr)
		}
		return nil
	}

	env := read[map[string]string](t, c, "env")
	url, admin := env["BL_API_URL"]+"/drives/demo", &http.Client{Transport: withBearer(env["BL_API_KEY"])}
	var described struct{ State struct{ S3URL string } }
	bl{t: t, env: env}.ask("GET", url, "", &described)
	var access struct {
		Token string `json:"access_token"`
	}
	bl{t: t, env: env}.ask("POST", url+"/access-token", "", &access)
	bucket, s3 := described.State.S3URL+"/", &http.Client{Transport: withBearer(access.Token)}

	tools := connectTools(t, &mcp.StreamableClientTransport{Endpoint: url + "/mcp", HTTPClient: admin})
	tool := func(name, format string, paths []string) error {
		args := fmt.Sprintf(format, paths[0], paths[len(paths)-1])
		r, err := tools.CallTool(t.Context(), &mcp.CallToolParams{Name: name, Arguments: json.RawMessage(args)})
		if err == nil && r.IsError {
			return errors.New(r.Content[0].(*mcp.TextContent).Text)
		}
		return err
	}
	drive := dialDrive(t, c)
	return map[string]frontEnd{
		"s3-parts": {"write": func(p ...string) error { return putInParts(t, s3, bucket+p[0]) }},
		"s3-copy": {"write": func(p ...string) error {
			_, _, err := respond(t, s3, "PUT", bucket+p[0], "", http.Header{"X-Amz-Copy-Source": {path.Base(bucket) + "/from/f"}})
			return err
		}},
		"archive": {"write": func(p ...string) error {
			return exchange(t, admin, "PUT", url+"/archive?path=/", shellIn(t, c.Root, "tar -cP --transform 's,.*,"+p[0]+",' source"))
		}},
		"stdin": {"write": func(p ...string) error {
			const script = `echo new | "$0" cp - "demo:/$1" --data "$2"`
			if r := cluster.Exec(t.Context(), c.Root, time.Minute, nil, "sh", "-c", script, c.Bin(), p[0], c.Data); r.Code != 0 {
				return errors.New(r.Stderr)
			}
			return nil
		}},
		"go": {
			"write":  func(p ...string) error { return drive.WriteFile(p[0], strings.NewReader("new\n")) },
			"rename": func(p ...string) error { return drive.Rename(p[0], p[1]) },
			"remove": func(p ...string) error { return drive.Remove(p[0]) },
		},
		"s3": {
			"write":  func(p ...string) error { return exchange(t, s3, "PUT", bucket+p[0], "new\n") },
			"remove": func(p ...string) error { return exchange(t, s3, "DELETE", bucket+p[0], "") },
		},
		"rest": {
			"write": func(p ...string) error {
				return exchange(t, admin, "PUT", url+"/content?replace=true&path="+p[0], "new\n")
			},
			"rename": func(p ...string) error { return exchange(t, admin, "POST", url+"/rename?path="+p[0]+"&to="+p[1], "") },
			"remove": func(p ...string) error { return exchange(t, admin, "DELETE", url+"/files?path="+p[0], "") },
		},
		"mcp": {
			"write":  func(p ...string) error { return tool("write", `{"path":%[1]q,"content":"new\n","overwrite":true}`, p) },
			"rename": func(p ...string) error { return tool("move", `{"from":%q,"to":%q,"overwrite":true}`, p) },
			"remove": func(p ...string) error { return tool("delete", `{"path":%[1]q}`, p) },
		},
		"cp": {
			"write":  func(p ...string) error { return command("cp", source, "demo:/"+p[0]) },
			"rename": func(p ...string) error { return command("mv", "demo:/"+p[0], "demo:/"+p[1]) },
			"remove": func(p ...string) error { return command("rm", "demo:/"+p[0]) },
		},
		"restore": {
			"write": func(p ...string) error {
				return command("restore", backup, "--drive", "demo", "--path", "/from/f", "--to", "demo:/"+p[0], "--existing", "overwrite", "--force")
			},
		},
	}
}

// putInParts writes "new" with a multipart upload of S3.
func putInParts(t *testing.T, client *http.Client, url string) error {
	text, _, err := respond(t, client, "POST", url+"?uploads", "", nil)
	if err != nil {
		return err
	}
	var upload struct {
		ID string `xml:"UploadId"`
	}
	must(t, xml.Unmarshal(text, &upload))
	url += "?uploadId=" + upload.ID
	_, header, err := respond(t, client, "PUT", url+"&partNumber=1", "new\n", nil)
	if err != nil {
		return err
	}
	const parts = "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>%s</ETag></Part></CompleteMultipartUpload>"
	return exchange(t, client, "POST", url, fmt.Sprintf(parts, header.Get("ETag")))
}

// exchange returns the answer to a request that is refused. A failure of the server fails the test.
func exchange(t *testing.T, client *http.Client, method, url, body string) error {
	_, _, err := respond(t, client, method, url, body, nil)
	return err
}

// respond is exchange with the headers of the request, and the body and headers of the response.
func respond(t *testing.T, client *http.Client, method, url, body string, header http.Header) ([]byte, http.Header, error) {
	req, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
	if err != nil {
		return nil, nil, err
	}
	maps.Copy(req.Header, header)
	res, err := client.Do(req)
	if err != nil {
		return nil, nil, err
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if res.StatusCode >= 500 {
		t.Errorf("%s %s: %s %s", method, url, res.Status, text)
	} else if res.StatusCode >= 300 {
		err = fmt.Errorf("%s %s", res.Status, text)
	}
	return text, res.Header, err
}
