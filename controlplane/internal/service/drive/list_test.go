package drive

import (
	"encoding/json"
	"fmt"
	"maps"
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
