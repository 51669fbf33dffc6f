package drive

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"agentdrive/controlplane/api/apitest"
	"agentdrive/controlplane/identity"
	"agentdrive/fuseclient"
	"agentdrive/internal/remote"
	"agentdrive/metaserver/meta"
)

func (f family) listedStates(cfg fuseclient.Config) {
	f.createRuled("state")
	for _, name := range []string{"state-idle", "state-edited", "state-done"} {
		f.forkInCluster("state", name)
	}
	for _, cfg.Drive = range []string{"state-edited", "state-done"} {
		f.makeFiles(cfg, "/"+cfg.Drive)
	}
	f.ok(`POST /state-done/merge {}`, "")
	var page struct{ Data []Drive }
	f.must(json.Unmarshal(f.ask(apitest.Admin, "GET ?q=state&limit=10", 200, ""), &page))
	got := map[string]string{}
	for _, d := range page.Data {
		got[d.Metadata.Name] = d.ForkState
	}
	if want := map[string]string{"state": "", "state-idle": "unchanged", "state-edited": "changed", "state-done": "merged"}; !maps.Equal(got, want) {
		f.Errorf("the list has %v, want %v", got, want)
	}

	fork, err := f.Cluster.Find(f.Context(), "state-edited")
	f.must(err)
	call := remote.Request{Call: fmt.Appendf(nil, `{"Group":%d,"Drives":[%d]}`, fork.Group, fork.ID)}
	for workspace, want := range map[string]meta.ForkState{"w": meta.ForkChanged, "other": ""} {
		who := identity.Principal{Kind: identity.ServiceAccount, Name: "reader", Workspace: workspace, Role: identity.RoleMember}
		text, err := Relay(f.Context(), f.Service, who, meta.CallForkStates, call)
		f.must(err)
		var reply meta.ForkStatesReply
		f.must(json.Unmarshal(text, &reply))
		if reply.States[fork.ID] != want {
			f.Errorf("workspace %s gets %s", workspace, text)
		}
	}
}

func (f family) ageOfAdoptedDrive() {
	d, err := f.Cluster.Ensure(f.Context(), "aged")
	f.must(err)
	r, err := f.get(f.Context(), "w", "aged")
	f.must(err)
	if created := time.Unix(0, d.Created); !r.Meta.CreatedAt.Equal(created) {
		f.Errorf("the drive was created at %v, but its resource says %v", created, r.Meta.CreatedAt)
	}
}

// countedCluster counts the lists of all drives.
type countedCluster struct {
	Servers
	lists int
}

func (c *countedCluster) List(ctx context.Context) ([]meta.DriveInfo, error) {
	c.lists++
	return c.Servers.List(ctx)
}

func (f family) listReadsOnlyChanges(records *countedLists) {
	want := func(query string, names ...string) {
		f.Helper()
		var page struct{ Data []Drive }
		f.must(json.Unmarshal(f.ask(apitest.Admin, "GET ?limit=20&sort=name:asc&"+query, 200, ""), &page))
		if !slices.EqualFunc(page.Data, names, func(d Drive, name string) bool { return d.Metadata.Name == name }) {
			f.Errorf("%s: got %+v, want %v", query, page.Data, names)
		}
	}
	f.ok(`POST / {"metadata":{"name":"delta","labels":{"run":"a=1"}}}`, "")
	want("q=delta", "delta")
	cluster, before := &countedCluster{Servers: Servers{f.Meta}}, records.listed.Load()
	f.Cluster = cluster
	defer func() { f.Cluster = cluster.Servers }()

	f.forkInCluster("delta", "delta-1")
	f.forkInCluster("delta", "delta-2")
	want("q=delta&group=forks", "delta", "delta-1", "delta-2")
	late, err := f.Drives.Get(f.Context(), "w", "delta-1")
	f.must(err)
	f.must(f.Cluster.Delete(f.Context(), "delta-1"))
	want("q=delta", "delta", "delta-2")
	f.must(f.Drives.Create(f.Context(), late)) // by a request that has found the drive just before its deletion
	want("q=delta", "delta", "delta-2")
	want("label=run=a%3D1", "delta")
	want("label=run=a%3D1&label=other=2")
	f.ask(apitest.Admin, "GET ?label=run", 400, "NAME=VALUE")
	if listed := records.listed.Load() - before; listed != 0 || cluster.lists != 0 {
		f.Errorf("%d records were listed, and all drives %d times", listed, cluster.lists)
	}
}
