package drive

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"agentdrive/controlplane/api/apitest"
	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/region"
	"agentdrive/fuseclient"
	"agentdrive/internal/rpc/memnet"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/metaserver/servertest"
)

// family is the service on a real metadata server.
type family struct {
	*testing.T
	*Service
	caller *apitest.As
	api    *apitest.Client
}

func newFamily(t *testing.T, s *Service) family {
	caller := new(apitest.As)
	return family{t, s, caller, apitest.New(t, caller, s)}
}

const ruledSpec = `"spec":{"region":"lab","size":2,"permissions":[` +
	`{"labels":{"blaxel-name":"writer"},"mode":"read-write","path":"/"},` +
	`{"labels":{"blaxel-name":"reader"},"mode":"read","path":"/"},` +
	`{"labels":{"blaxel-name":"subtree"},"mode":"read-write","path":"/sub"}]}`

func TestForks(t *testing.T) {
	need.Time(t)
	network, key, records := memnet.New(), trust.New(), &countedLists{Records: kernel.NewMemory()}
	servertest.Serve(t, network.Host("meta"), "meta:1", [16]byte{1}, key)
	client, clientErr := metaclient.New(metaclient.Config{Servers: []string{"meta:1"}, Network: network.Host("plane"), Key: key})
	regions, err := region.Parse("local,lab")
	if err := cmp.Or(clientErr, err); err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	var workloads running
	for _, name := range []string{"writer", "reader", "subtree", "stranger"} {
		workloads = append(workloads, Workload{ID: name, Workspace: "w", Type: "sandbox", Name: name, Region: "lab"})
	}
	s := &Service{
		Drives: kernel.NewCollection[Stored, State](records, "drive"), DeletedParents: kernel.NewCollection[Stored, State](records, "deleted"),
		Cluster: Servers{client}, Meta: client, Regions: regions, Workspace: "w", Tokens: &tokens{}, Workloads: workloads,
		FindWorkspace: func(context.Context, string) error { return nil },
	}
	t.Run("silent group", func(t *testing.T) { newFamily(t, s).silentGroup() })
	t.Run("name race", func(t *testing.T) { newFamily(t, s).nameRace() })
	t.Run("no listing", func(t *testing.T) { newFamily(t, s).withoutListing(records) })
	t.Run("interrupted fork", func(t *testing.T) { newFamily(t, s).interruptedFork(records) })
	t.Run("changes", func(t *testing.T) { newFamily(t, s).listReadsOnlyChanges(records) })
	reconcile(t, s)
	t.Run("inheritance", func(t *testing.T) { newFamily(t, s).inheritance() })
	t.Run("permissions", func(t *testing.T) { newFamily(t, s).permissions() })
	t.Run("workspaces", func(t *testing.T) { newFamily(t, s).workspaces() })
	t.Run("relay", func(t *testing.T) { newFamily(t, s).relayedCalls() })
	t.Run("settings", func(t *testing.T) { newFamily(t, s).everySetting() })
	t.Run("list", func(t *testing.T) { newFamily(t, s).listedBelowParents() })
	t.Run("requests", func(t *testing.T) { newFamily(t, s).requests() })
	t.Run("lifetime", func(t *testing.T) { newFamily(t, s).lifetime() })
	t.Run("held", func(t *testing.T) { newFamily(t, s).heldBySnapshots() })
	t.Run("own forks", func(t *testing.T) { newFamily(t, s).ownForks() })
	files := fuseclient.Config{Servers: []string{"meta:1"}, Network: network.Host("client"), Key: key}
	t.Run("git hooks", func(t *testing.T) { newFamily(t, s).gitHooks(files) })
	t.Run("states", func(t *testing.T) { newFamily(t, s).listedStates(files) })
	t.Run("age", func(t *testing.T) { newFamily(t, s).ageOfAdoptedDrive() })
}

// ask sends "METHOD PATH [BODY]", with the path below /drives, and expects text in the answer.
func (f family) ask(who apitest.As, request string, status int, text string) []byte {
	f.Helper()
	parts := append(strings.SplitN(request, " ", 3), "")
	*f.caller = who
	a := f.api.Do(parts[0], "/v0/drives"+parts[1], parts[2])
	if a.Status != status || !strings.Contains(string(a.Body), text) {
		f.Errorf("%s as %s: %d %s; want %d with %s", request, who.Name, a.Status, a.Body, status, text)
	}
	return a.Body
}

func (f family) ok(request, text string) {
	f.Helper()
	f.ask(apitest.Admin, request, 200, text)
}

func (f family) createRuled(name string) {
	f.ok(fmt.Sprintf(`POST / {"metadata":{"name":%q},%s}`, name, ruledSpec), ruledSpec)
}

func (f family) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

// forkInCluster does what `agentdrive drive fork` does.
func (f family) forkInCluster(from, name string) {
	_, err := f.Meta.Fork(f.Context(), from, name)
	f.must(err)
}

// listedBelowParents reads pages of two drives. By age alone, each fork would come before its parent.
func (f family) listedBelowParents() {
	for _, d := range [][2]string{{"tree-a"}, {"tree-b"}, {"tree-old", "tree-a"}, {"tree-c"}, {"tree-new", "tree-a"}, {"tree-deep", "tree-new"}} {
		if d[1] == "" {
			f.createRuled(d[0])
		} else {
			f.forkInCluster(d[1], d[0])
			f.ok("GET /"+d[0], ruledSpec)
		}
	}
	for query, want := range map[string]string{
		"group=forks":               "c b a new<a deep<new old<a",
		"group=forks&sort=name:asc": "a new<a deep<new old<a b c",
		"sort=name:asc":             "a b c deep<new new<a old<a",
	} {
		var listed []string
		for cursor, more := "", true; more; more = cursor != "" {
			var page struct {
				Data []Drive
				Meta struct{ NextCursor string }
			}
			f.must(json.Unmarshal(f.ask(apitest.Admin, "GET ?q=tree-&limit=2&"+query+"&cursor="+cursor, 200, ""), &page))
			for _, d := range page.Data {
				listed = append(listed, strings.TrimSuffix(d.Metadata.Name+"<"+d.ForkOf, "<"))
			}
			cursor = page.Meta.NextCursor
		}
		if got := strings.ReplaceAll(strings.Join(listed, " "), "tree-", ""); got != want {
			f.Errorf("%s lists %s, want %s", query, got, want)
		}
	}
}

// nameRace has a fork take a name between the record of a new drive and its creation.
func (f family) nameRace() {
	f.createRuled("race")
	f.must(f.Drives.Create(f.Context(), &resource{Workspace: "w", Name: "taken"}))
	f.forkInCluster("race", "taken")
	f.ok("GET /taken", ruledSpec)
}

// silentGroup lists drives of the command line while their group does not answer.
func (f family) silentGroup() {
	f.createRuled("silent")
	f.forkInCluster("silent", "silent-fork")
	for _, name := range []string{"silent-plain", "silent-gone"} {
		_, err := f.Cluster.Ensure(f.Context(), name)
		f.must(err)
	}
	// Only questions about ancestors use Meta.
	nobody, err := metaclient.New(metaclient.Config{Servers: []string{"nobody:1"}, Network: memnet.New().Host("plane")})
	f.must(err)
	defer nobody.Close()
	answering := f.Meta
	f.Meta, listPatience = nobody, 500*time.Millisecond
	defer func() { listPatience = metaclient.GroupPatience }()
	for range 2 {
		list := string(f.ask(apitest.Admin, "GET /", 200, "silent-fork"))
		if strings.Count(list, `"status":"DEPLOYING"`) != 3 || strings.Count(list, `"status":"DEPLOYED"`) != 1 {
			f.Errorf("the list: %s", list)
		}
	}
	f.Meta, listPatience = answering, time.Minute
	f.must(f.Cluster.Delete(f.Context(), "silent-gone"))
	f.ok("GET /silent-fork", ruledSpec)
	f.ok("GET /silent-plain", `"status":"DEPLOYED"`)
	f.ask(apitest.Admin, "GET /silent-gone", 404, "")
	for _, name := range []string{"silent-fork", "silent-plain", "silent"} {
		f.ok("DELETE /"+name, "")
	}
}

func (f family) inheritance() {
	for name, beforeFirstLook := range map[string]func(){
		"kept":    func() {},
		"opened":  func() { f.ok(`PUT /opened {"metadata":{},"spec":{"permissions":[]}}`, "") },
		"deleted": func() { f.ok("DELETE /deleted", "") },
		"dropped": func() { f.must(f.Cluster.Delete(f.Context(), "dropped")) },
		"reused": func() {
			f.must(f.Cluster.Delete(f.Context(), "reused"))
			f.ok(`POST / {"metadata":{"name":"reused"}}`, "")
		},
	} {
		f.createRuled(name)
		f.ok(fmt.Sprintf(`POST /%s/fork {"targetName":"%[1]s-api"}`, name), ruledSpec)
		f.forkInCluster(name, name+"-child")
		f.forkInCluster(name+"-child", name+"-grandchild")
		f.must(f.Cluster.Delete(f.Context(), name+"-child"))
		beforeFirstLook()
		f.ok("GET /"+name+"-grandchild", ruledSpec)
		f.ok("GET /"+name+"-grandchild/family", `"deleted":true},{"name":"`+name+`"`)
	}
	f.ask(apitest.Admin, "POST /reused-api/merge {}", 404, "was deleted")
	f.ok("DELETE /kept", "")
	copies := 0
	f.must(f.DeletedParents.Each(f.Context(), "", func(*resource) error { copies++; return nil }))
	if copies != 2 {
		f.Errorf("%d records of deleted drives; only deleted and reused need one", copies)
	}

	csiSnapshot := meta.HiddenDrive("aaaaaaaaaaaaaaaa")
	f.createRuled("claim")
	f.forkInCluster("claim", csiSnapshot)
	f.ok("DELETE /claim", "")
	f.forkInCluster(csiSnapshot, "restored")
	f.ok("GET /restored", ruledSpec)
}

func (f family) permissions() {
	f.createRuled("ruled")
	f.ok("GET /ruled/retention", `{"keep":"0s"}`)
	f.ask(apitest.Admin, "GET /ruled/log", 400, "keeps no history")
	f.ask(apitest.Admin, `PUT /ruled/retention {"keep":"long"}`, 400, "such as 24h")
	f.ok(`PUT /ruled/retention {"keep":"7d"}`, `"keep":"168h0m0s","start":"2`)
	for _, bad := range []string{"log?limit=0", "log?since=then", "log?cursor=x", "diff?since=1h", "diff?by=a&from=ruled"} {
		f.ask(apitest.Admin, "GET /ruled/"+bad, 400, "")
	}
	f.ok(`POST /ruled/snapshots {"name":"s"}`, "")
	f.ok(`POST /ruled/fork {"targetName":"open"}`, "")
	f.ok(`PUT /open {"metadata":{},"spec":{"permissions":[]}}`, "")
	f.ok(`POST /open/fork {"targetName":"closed"}`, "")
	f.ok(`PUT /closed {"metadata":{},`+ruledSpec+`}`, "")
	for _, c := range []struct {
		request, allowed string
		status           int
	}{
		{"GET /ruled/snapshots", "writer reader subtree", 200},
		{"GET /ruled/family", "writer reader subtree", 200},
		{"GET /ruled/history", "writer reader subtree", 200},
		{`POST /ruled/snapshots {"name":"t"}`, "writer", 200},
		{`POST /ruled/fork {"targetName":"mine"}`, "writer", 200},
		{"POST /ruled/snapshots/s/restore", "writer", 200},
		{"POST /open/merge {}", "writer", 200},
		{`POST /open/merge {"dryRun":true}`, "writer", 200},
		{"POST /closed/merge {}", "writer reader", 200},
		{"POST /open/update {}", "writer reader", 200},
		{"POST /closed/update {}", "writer", 200},
		{"GET /open/diff", "writer reader", 200},
		{"GET /open/diff?from=ruled@s", "writer reader", 200},
		{"GET /ruled@s/diff?from=open", "writer reader", 200},
		{"GET /open/diff?path=sub", "writer reader subtree", 404}, // the drive is empty
		{"GET /open/diff?path=/sub/..", "writer reader", 200},
		{"GET /open/diff?side=parent", "writer reader", 200},
		{"GET /open/diff?path=sub&gitignore=true", "writer reader", 404},
		{"GET /open/diff?path=/subway", "writer reader", 404},
		{"GET /open/diff.patch", "writer reader", 200},
		{"GET /open/diff.patch?path=/sub", "writer reader subtree", 404},
		{"GET /open/patch?path=/sub/f", "writer reader subtree", 404},
		{"GET /open/patch?path=/sub/f&oldPath=/f", "writer reader", 404},
		{"GET /ruled/retention", "writer reader subtree", 200},
		{`PUT /ruled/retention {"keep":"0"}`, "", 0},
		{"GET /ruled/log", "writer reader subtree", 200},
		{"GET /ruled/log?path=/sub/..", "writer reader", 200},
		{"GET /ruled/diff?by=a", "writer reader subtree", 200},
		{"GET /ruled/diff?by=a&path=/subway", "writer reader", 200},
		{"GET /ruled/patch?by=a&path=/f&below=/", "writer reader", 404},
		{`POST /ruled/undo {"by":"a"}`, "writer", 404},
		{`POST /ruled/redo {"strategyOption":"Ours"}`, "writer", 404},
		{`POST /ruled/undo {"by":"a","path":"/sub","dryRun":true}`, "writer", 404},
		{`POST /ruled/restore {"path":"/sub/f","at":"1h"}`, "writer subtree", 400}, // before the history
		{`POST /ruled/restore {"path":"/f","at":"1h"}`, "writer", 400},
		{`POST /ruled/restore {"path":"/sub/f","at":"c99","exclude":["x"]}`, "writer subtree", 400},
		{`POST /ruled/restore {"path":"/sub/f","at":"c99","gitignore":true}`, "writer", 400},
		{"DELETE /ruled/snapshots/s", "", 0},
		{`PUT /ruled/snapshot-schedule {"every":"1h"}`, "", 0},
	} {
		for _, w := range f.Workloads.(running) {
			status := 403
			if strings.Contains(c.allowed, w.Name) {
				status = c.status
			}
			f.ask(apitest.As{Kind: identity.Workload, Role: identity.RoleWorkload, ID: w.ID, Name: w.Name, Workspace: "w"}, c.request, status, "")
		}
	}
	// Members are bound where files are shown or changed.
	member := func(name string) apitest.As {
		return apitest.As{Kind: identity.ServiceAccount, Role: identity.RoleMember, Name: name, Workspace: "w"}
	}
	for request, reader := range map[string]int{"GET /open/diff": 200, "POST /open/merge {}": 403, "POST /ruled/snapshots/s/restore": 403} {
		f.ask(member("writer"), request, 200, "")
		f.ask(member("reader"), request, reader, "")
		f.ask(member("stranger"), request, 403, "")
	}
	f.ask(member("subtree"), "GET /open/patch?path=/f", 403, "")
	f.ask(member("stranger"), `POST /ruled/snapshots {"name":"u"}`, 200, "")
	f.ask(member("stranger"), `POST /ruled/fork {"targetName":"theirs"}`, 200, ruledSpec)
}

func (f family) workspaces() {
	team := apitest.Admin
	team.Workspace = "team"
	long := strings.Repeat("x", 60) // shortened in the cluster
	f.ask(team, `POST / {"metadata":{"name":"data"},`+ruledSpec+`}`, 200, "")
	f.ask(team, `POST /data/fork {"targetName":"`+long+`"}`, 200, ruledSpec)
	f.ask(team, `POST /`+long+`/fork {"targetName":"leaf"}`, 200, ruledSpec)
	f.ask(team, "POST /leaf/merge {}", 200, `"target":"`+long+`"`)
	interrupted := f.ClusterName("team", long+"y")
	f.forkInCluster("team--data", interrupted)
	f.ask(apitest.Admin, "GET /"+interrupted, 404, "")
	f.ask(team, "GET /"+long+"y", 200, ruledSpec)
	f.forkInCluster("team--leaf", "exported")
	var h DriveFamily
	f.must(json.Unmarshal(f.ask(team, "GET /leaf/family", 200, `"forks":[]`), &h))
	if len(h.Ancestors) != 2 || h.Ancestors[0].Name != long || h.Ancestors[1].Name != "data" {
		f.Errorf("ancestors: %+v", h.Ancestors)
	}
	f.ok("GET /exported", `"permissions":[{"labels":{"blaxel-workspace":"team"}`)
	f.ok("GET /exported/family", `"ancestors":[]`)
	for _, request := range []string{"POST /exported/merge {}", "GET /exported/diff", "GET /exported/diff?from=team--leaf", "GET /data/snapshots"} {
		f.ask(apitest.Admin, request, 404, "")
	}
	f.ask(apitest.Admin, `POST /exported/fork {"targetName":"team--planted"}`, 400, "not a valid")
}

func (f family) requests() {
	f.createRuled("d")
	for _, c := range []struct {
		request string
		status  int
		text    string
	}{
		{"GET /d/snapshots", 200, "[]"},
		{`POST /d/snapshots {"name":"v1.0"}`, 200, `"name":"v1.0"`},
		{`POST /d/snapshots {"name":"v1.0"}`, 409, "already has"},
		{`POST /d/snapshots {"name":"a b"}`, 400, "cannot name"},
		{`POST /d/snapshots {}`, 400, "name"},
		{`POST /d@v1.0/fork {"targetName":"e"}`, 400, "is a snapshot"},
		{`POST /d/fork {"targetName":"e","snapshotId":"none"}`, 404, `"message":"drive \"d\" has no snapshot`},
		{`POST /d/fork {"targetName":"e","snapshotId":"v1.0"}`, 200, `"createdBy":"ann@`},
		{`POST /d/fork {"targetName":"e"}`, 409, "exists"},
		{"GET /d/family", 200, `"forks":[{"name":"e","snapshot":"v1.0"`},
		{"GET /d/history", 200, `"forks":[{"name":"e","snapshot":"v1.0"`},
		{"GET /e/family?usage=true", 200, `"ownBytes":0,"sharedBytes":0`},
		{"GET /d/diff", 400, "from="},
		{"GET /e/diff?cursor=old", 409, "start the diff again"},
		{"GET /e/diff?from=d@", 400, "cannot name"},
		{"GET /e/diff?exclude=*.o&exclude=build/&gitignore=true", 200, `"changes":[]`},
		{"GET /e/diff?exclude=*.o&exclude=[", 400, "not a pattern"},
		{"GET /e/diff?side=parent&from=d", 400, "leave out from"},
		{"GET /e/patch", 400, "path is missing"},
		{"POST /e/merge", 200, `"target":"d"`},
		{`POST /e/merge {"exclude":["*.o"],"gitignore":true,"wholeFiles":true}`, 200, `"applied":true`},
		{`POST /e/merge {"ours":["typo"]}`, 404, "neither side"},
		{`POST /e/merge {"markers":true}`, 400, "need an update"},
		{`POST /e/update {"markers":true}`, 200, `"target":"e"`},
		{"POST /d/merge {}", 400, "not a fork"},
		{`POST /e/merge {"prefer":"mine"}`, 400, "theirs"},
		{`PUT /d/snapshot-schedule {"every":"1h"}`, 200, `{"every":"1h0m0s","keep":24}`},
		{`PUT /d/snapshot-schedule {"every":"1D","keep":0}`, 200, `{"every":"24h0m0s","keep":24}`},
		{`PUT /d/snapshot-schedule {"every":"24h0m0s"}`, 200, `{"every":"24h0m0s","keep":24}`},
		{`PUT /d/snapshot-schedule {"every":"daily"}`, 400, "such as 10m"},
		{`PUT /d/snapshot-schedule {"every":"1ms"}`, 400, "at least 1s"},
		{`PUT /d/snapshot-schedule {"every":"0","keep":3}`, 400, "no effect"},
		{`PUT /d/snapshot-schedule {"every":"0"}`, 200, `{"every":"0s","keep":0}`},
		{"DELETE /d/snapshots/v1.0", 204, ""},
		{"POST /d/snapshots/v1.0/restore", 404, "no snapshot"},
	} {
		f.ask(apitest.Admin, c.request, c.status, c.text)
	}
}
