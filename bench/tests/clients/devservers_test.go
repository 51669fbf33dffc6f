package clients

import (
	"fmt"
	"maps"
	"net/http"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/modelcontextprotocol/go-sdk/mcp"

	"agentdrive/bench/cluster"
)

// devServer is a tool that watches a project. Each file below src contains a mark, such as mark7, and
// the tool's output tells which marks it has seen.
type devServer struct {
	name      string
	packages  func(*testing.T) string // installs them on the host, and returns their directory
	directory string                  // of the packages in the sandbox, below /tools
	extension string                  // of the files that the tool watches
	project   map[string]string       // the other files
	command   string                  // its output goes to /tmp/output
	report    string                  // prints the tool's latest view of the files
}

var nodemon = devServer{
	name: "nodemon", packages: npmPackages("testdata/nodemon"), directory: "node_modules", extension: ".js",
	project: map[string]string{"main.js": `console.log("loaded", require("child_process").execSync("grep -rh mark src | xargs").toString())`},
	command: "/tools/node_modules/.bin/nodemon main.js",
	report:  "grep loaded /tmp/output | tail -1",
}

func npmPackages(source string) func(*testing.T) string {
	return func(t *testing.T) string {
		return filepath.Join(filepath.Dir(javascriptWith(t, source)[1]), "node_modules")
	}
}

// fileChange gives a file a new mark, or removes the file if the mark is empty.
type fileChange struct {
	path, mark string
	byRename   bool
	withDir    bool // its directory is created or removed too
}

// content is a type error, so that tsc prints the mark.
func (f fileChange) content() string { return fmt.Sprintf("export const value: 0 = %q\n", f.mark) }

func (f fileChange) script() string {
	write := fmt.Sprintf("printf '%s' >", f.content())
	switch {
	case f.mark == "" && f.withDir:
		return "rm -r " + path.Dir(f.path)
	case f.mark == "":
		return "rm " + f.path
	case f.byRename:
		return write + "draft && mv draft " + f.path
	case f.withDir:
		return "mkdir " + path.Dir(f.path) + " && " + write + f.path
	}
	return write + f.path
}

// watchedProject is a drive, and a sandbox of the same name in which a devServer runs.
type watchedProject struct {
	devServer
	c       *cluster.Cluster
	marks   map[string]string // by path
	counter int
}

// seesAllChanges makes each kind of change from each source, and waits for the tool to show it.
func (s devServer) seesAllChanges(t *testing.T, c *cluster.Cluster) {
	p := &watchedProject{devServer: s, c: c, marks: map[string]string{}}
	do(t, c, "drive", "create", p.name)
	do(t, c, "drive", "set", p.name, "--history", "1d")
	for sandbox, memory := range map[string]string{p.name: "1024", p.editor(): "256"} {
		do(t, c, "sandbox", "create", sandbox, "--memory", memory, "--drive", p.name+"=/work")
		defer do(t, c, "sandbox", "delete", sandbox)
	}
	first := "src/first" + p.extension
	p.start(t, first)
	for _, source := range []struct {
		name  string
		apply func(*testing.T, fileChange)
	}{{"sandbox", p.bySandbox}, {"mcp", p.byMCP}, {"s3", p.byS3}, {"merge", p.byMerge}, {"undo", p.byUndo}} {
		added, nested := "src/"+source.name+p.extension, "src/"+source.name+"-dir/nested"+p.extension
		for _, kind := range []struct {
			name   string
			change fileChange
		}{
			{"write", fileChange{path: first, mark: p.unique("mark")}},
			{"replace", fileChange{path: first, mark: p.unique("mark"), byRename: true}},
			{"new-file", fileChange{path: added, mark: p.unique("mark")}},
			{"new-directory", fileChange{path: nested, mark: p.unique("mark"), withDir: true}},
			{"later-edit", fileChange{path: nested, mark: p.unique("mark")}},
			{"removal", fileChange{path: added}},
		} {
			if !t.Run(source.name+"/"+kind.name, func(t *testing.T) {
				source.apply(t, kind.change)
				p.wantSeen(t, kind.change)
			}) {
				return
			}
		}
	}
}

func (p *watchedProject) editor() string { return p.name + "-editor" }

func (p *watchedProject) unique(prefix string) string {
	p.counter++
	return fmt.Sprint(prefix, p.counter)
}

// start returns when the tool has noticed an edit in its own sandbox, because no tool says when it has added its watches.
func (p *watchedProject) start(t *testing.T, first string) {
	const install = `tar -cC "$2" . | "$0" sandbox exec --data "$1" "$3" "mkdir -p $4 && tar -xoC $4"`
	if r := cluster.Exec(t.Context(), p.c.Root, casesLimit, nil, "sh", "-c", install, p.c.Bin(), p.c.Data, p.packages(t), p.name, "/tools/"+p.directory); r.Code != 0 {
		t.Fatal(r)
	}
	for name, content := range p.project {
		do(t, p.c, "sandbox", "exec", p.editor(), "cat >/work/"+name+" <<'END'\n"+content+"\nEND")
	}
	change := fileChange{path: first, mark: p.unique("mark"), withDir: true}
	p.bySandbox(t, change)
	do(t, p.c, "sandbox", "exec", p.name, "cd /work; setsid "+p.command+" </dev/null >/tmp/output 2>&1 &")
	p.wantSeen(t, change)
	p.c.Eventually("reaction of "+p.name+" to a local edit", func() bool {
		change := fileChange{path: first, mark: p.unique("mark")}
		do(t, p.c, "sandbox", "exec", p.name, "cd /work; "+change.script())
		return p.awaitSeen(t, change, 10).Code == 0
	})
}

// awaitSeen waits until the tool shows exactly the project's marks. It then waits for the tool's output to pause,
// so that a reload for this change does not hide a missing event for the next.
func (p *watchedProject) awaitSeen(t *testing.T, change fileChange, seconds int) cluster.Result {
	const script = `seen() { { %s; } | grep -o 'mark[0-9][0-9]*' | LC_ALL=C sort -u | xargs; }
		end=$(($(date +%%s) + %d))
		until test "$(seen)" = '%s'; do
			test $(date +%%s) -lt $end || { echo "seen: $(seen)"; tail -30 /tmp/output; exit 1; }
			sleep 0.2
		done
		until test "$size" = "$(wc -c </tmp/output)"; do size=$(wc -c </tmp/output); sleep 0.3; done`
	p.marks[change.path] = change.mark
	if change.mark == "" {
		delete(p.marks, change.path)
	}
	want := strings.Join(slices.Sorted(maps.Values(p.marks)), " ")
	return cluster.Exec(t.Context(), p.c.Root, casesLimit, nil, p.c.Bin(), "sandbox", "exec", "--data", p.c.Data, p.name, fmt.Sprintf(script, p.report, seconds, want))
}

func (p *watchedProject) wantSeen(t *testing.T, change fileChange) {
	t.Helper()
	if r := p.awaitSeen(t, change, 90); r.Code != 0 {
		t.Fatalf("%s has missed %+v; want %v\n%s%s", p.name, change, p.marks, r.Stdout, r.Stderr)
	}
}

func (p *watchedProject) bySandbox(t *testing.T, change fileChange) {
	do(t, p.c, "sandbox", "exec", p.editor(), "cd /work; "+change.script())
}

// api returns a client of the API, and the drive's URL.
func (p *watchedProject) api(t *testing.T) (bl, string) {
	b := bl{t: t, env: read[map[string]string](t, p.c, "env")}
	return b, b.env["BL_API_URL"] + "/drives/" + p.name
}

func (p *watchedProject) byMCP(t *testing.T, change fileChange) {
	b, url := p.api(t)
	tools := connectTools(t, &mcp.StreamableClientTransport{Endpoint: url + "/mcp", HTTPClient: &http.Client{Transport: withBearer(b.env["BL_API_KEY"])}})
	switch old := p.marks[change.path]; {
	case change.mark == "":
		tools.want("delete", fmt.Sprintf(`{"path":"/%s"}`, change.path), "")
	case old == "" || change.byRename:
		tools.want("write", fmt.Sprintf(`{"path":"/%s","content":%q,"overwrite":true}`, change.path, change.content()), "version")
	default:
		tools.want("edit", fmt.Sprintf(`{"path":"/%s","oldString":%q,"newString":%q}`, change.path, old, change.mark), "version")
	}
}

// byS3 replaces the file for every write, because S3 cannot write in place.
func (p *watchedProject) byS3(t *testing.T, change fileChange) {
	b, url := p.api(t)
	var drive struct{ State struct{ S3URL string } }
	var token struct {
		Text string `json:"access_token"`
	}
	b.ask("GET", url, "", &drive)
	b.ask("POST", url+"/access-token", "", &token)
	method, body := http.MethodPut, change.content()
	if change.mark == "" {
		method, body = http.MethodDelete, ""
	}
	request, err := http.NewRequestWithContext(t.Context(), method, drive.State.S3URL+"/"+change.path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	answer, err := withBearer(token.Text).RoundTrip(request)
	if err != nil {
		t.Fatal(err)
	}
	answer.Body.Close()
	if answer.StatusCode >= http.StatusMultipleChoices {
		t.Fatalf("%s %s: %s", method, change.path, answer.Status)
	}
}

// byNewMount makes a change as a new actor, and returns that actor.
func (p *watchedProject) byNewMount(t *testing.T, drive string, change fileChange) (actor string) {
	actor, dir := p.unique("actor"), filepath.Join(p.c.Root, p.name+"-mount")
	do(t, p.c, "mount", drive, dir, "--as", actor)
	defer do(t, p.c, "umount", dir)
	if r := cluster.Exec(t.Context(), dir, casesLimit, nil, "sh", "-c", change.script()); r.Code != 0 {
		t.Fatal(r)
	}
	return actor
}

func (p *watchedProject) byMerge(t *testing.T, change fileChange) {
	fork := p.unique(p.name + "-fork")
	do(t, p.c, "drive", "fork", p.name, fork)
	p.byNewMount(t, fork, change)
	do(t, p.c, "drive", "merge", fork)
}

// byUndo makes the change, lets an actor take it back, and undoes that actor's work.
func (p *watchedProject) byUndo(t *testing.T, change fileChange) {
	back := change
	back.mark = p.marks[change.path]
	p.bySandbox(t, change)
	p.wantSeen(t, change)
	actor := p.byNewMount(t, p.name, back)
	p.wantSeen(t, back)
	var log struct{ Entries []struct{ Actor string } }
	b, url := p.api(t)
	b.ask("GET", url+"/log?limit=1&path=/"+change.path, "", &log)
	if len(log.Entries) != 1 || !strings.HasSuffix(log.Entries[0].Actor, ":"+actor) {
		t.Fatalf("the last change is not by %s: %+v", actor, log)
	}
	do(t, p.c, "drive", "undo", p.name, "--by", log.Entries[0].Actor)
}
