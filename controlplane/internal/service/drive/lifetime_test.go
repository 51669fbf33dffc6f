package drive

import (
	"context"
	"sync/atomic"
	"time"

	"agentdrive/controlplane/api/apitest"
	"agentdrive/controlplane/internal/ownfork"
	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
)

type countedLists struct {
	kernel.Records
	lists atomic.Int64
}

func (c *countedLists) List(ctx context.Context, prefix, after string, limit int) ([]kernel.Record, error) {
	c.lists.Add(1)
	return c.Records.List(ctx, prefix, after, limit)
}

func (f family) withoutListing(records *countedLists) {
	for _, workspace := range []string{"w", "team"} {
		who := apitest.Admin
		who.Workspace = workspace
		f.ask(who, `POST / {"metadata":{"name":"cheap"},`+ruledSpec+`}`, 200, "")
		before := records.lists.Load()
		f.ask(who, `POST /cheap/fork {"targetName":"cheap-1"}`, 200, ruledSpec)
		f.forkInCluster(f.ClusterName(workspace, "cheap-1"), f.ClusterName(workspace, "cheap-2"))
		f.ask(who, "DELETE /cheap-1", 200, "")
		if n := records.lists.Load() - before; n != 0 {
			f.Errorf("a fork and its deletion in workspace %s took %d listings", workspace, n)
		}
		f.ask(who, "GET /cheap-2", 200, ruledSpec)
	}
}

func (f family) expires(name string) time.Time {
	r, err := f.get(f.Context(), "w", name)
	f.must(err)
	return r.Spec.Expires
}

func (f family) lifetime() {
	f.createRuled("lasting")
	f.ask(apitest.Admin, `PUT /lasting {"metadata":{},"spec":{"ttl":"1h"}}`, 400, "only a fork")
	f.ask(apitest.Admin, `POST /lasting/fork {"targetName":"brief","ttl":"soon"}`, 400, "such as 30m")
	for _, name := range []string{"brief", "spared", "replaced"} {
		f.ok(`POST /lasting/fork {"targetName":"`+name+`","ttl":"1h"}`, "expiresAt")
	}
	f.ok(`POST /brief/fork {"targetName":"heir"}`, "")
	f.ok(`PUT /spared {"metadata":{},"spec":{"ttl":"never"}}`, "")
	f.ok(`PUT /brief {"metadata":{"labels":{"a":"b"}}}`, "expiresAt")
	f.must(f.Cluster.Delete(f.Context(), "replaced"))
	f.forkInCluster("lasting", "replaced")
	ctx, cancel := context.WithTimeout(f.Context(), time.Minute)
	defer cancel()
	for _, name := range []string{"brief", "replaced"} {
		old, err := f.Drives.Update(ctx, "w", name, func(r *resource) error {
			r.Spec.Expires = time.Now().Add(50 * time.Millisecond)
			return nil
		})
		f.must(err)
		if _, err := f.Drives.Wait(ctx, "w", name, func(r *resource) bool { return r.UID != old.UID }); !errs.Is(err, errs.NotExist) {
			f.must(err)
		}
	}
	f.ask(apitest.Admin, "GET /brief", 404, "")
	for _, name := range []string{"heir", "spared", "replaced"} {
		if at := f.expires(name); !at.IsZero() {
			f.Errorf("%s expires at %v", name, at)
		}
	}
}

func (f family) ownForks() {
	f.createRuled("source")
	ctx, forks := f.Context(), OwnForks{f.Service}
	set := ownfork.Set{Mounts: []ownfork.ForkMount{{Name: "own", From: "source", DrivePath: "/"}}}
	as := func(name string) Workload {
		return Workload{Workspace: "w", Type: "sandbox", Name: name, Region: "lab"}
	}
	for _, name := range []string{"reader", "subtree", "stranger"} {
		if err := forks.Create(ctx, as(name), set, nil); !errs.Is(err, errs.Access) {
			f.Errorf("%s: %v", name, err)
		}
	}
	f.forkInCluster("source", "own") // as after a crash before the fork got its record
	for range 2 {
		f.must(forks.End(ctx, "w", set))
		f.ask(apitest.Admin, "GET /own", 404, "")
	}
	f.forkInCluster("source", "own")
	for range 2 {
		f.must(forks.Create(ctx, as("writer"), set, nil))
		f.ok("GET /own", `"agentdrive-sandbox":"writer"`)
		f.ok("GET /own", ruledSpec)
	}
	set.Keep = time.Hour
	f.must(forks.End(ctx, "w", set))
	first := f.expires("own")
	f.must(forks.End(ctx, "w", set))
	if again := f.expires("own"); first.IsZero() || !again.Equal(first) {
		f.Errorf("the fork expires at %v, and then at %v", first, again)
	}
	f.ok(`PUT /own {"metadata":{},"spec":{"ttl":"never"}}`, "")
	for _, set.Keep = range []time.Duration{time.Hour, 0} {
		f.must(forks.End(ctx, "w", set))
		if at := f.expires("own"); !at.IsZero() {
			f.Errorf("a fork whose ttl is never expires at %v", at)
		}
	}
}
