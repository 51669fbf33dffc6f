package drive

import (
	"context"
	"strings"
	"sync/atomic"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/api/apitest"
	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/internal/ownfork"
	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

type countedLists struct {
	kernel.Records
	listed   atomic.Int64 // records
	putsLeft atomic.Int64 // if positive, the Put that takes it to 0 fails
}

func (c *countedLists) List(ctx context.Context, prefix, after string, limit int) ([]kernel.Record, error) {
	list, err := c.Records.List(ctx, prefix, after, limit)
	c.listed.Add(int64(len(list)))
	return list, err
}

func (c *countedLists) Put(ctx context.Context, key string, value []byte, expect uint64) (uint64, error) {
	if c.putsLeft.Add(-1) == 0 {
		return 0, errs.E("", errs.Unavailable, "killed", nil)
	}
	return c.Records.Put(ctx, key, value, expect)
}

func (f family) withoutListing(records *countedLists) {
	ctx := f.Context()
	for _, workspace := range []string{"w", "team"} {
		who := apitest.Admin
		who.Workspace = workspace
		relabeled := Workload{Workspace: workspace, Name: "writer", Labels: map[string]string{"result": "failed"}}
		f.must(f.Relabeled(ctx, relabeled, nil))
		before := records.listed.Load()
		f.ask(who, `POST / {"metadata":{"name":"cheap"},`+ruledSpec+`}`, 200, "")
		f.ask(who, `POST /cheap/fork {"targetName":"cheap-1","ttl":"1h"}`, 200, ruledSpec)
		f.forkInCluster(f.ClusterName(workspace, "cheap-1"), f.ClusterName(workspace, "cheap-2"))
		f.ask(who, "DELETE /cheap-1", 200, "")
		f.forkInCluster(f.ClusterName(workspace, "cheap"), f.ClusterName(workspace, "cheap-3"))
		f.ask(who, "GET /cheap/family", 200, `"forks":[{"name":"cheap-3"`)
		f.must(f.Relabeled(ctx, relabeled, nil))
		d, err := f.Find(ctx, workspace, "cheap")
		f.must(err)
		call := &meta.GroupCall{Group: d.Group, Drive: d.ID}
		direct, err := f.Meta.Group(ctx, *call)
		f.must(err)
		req := &api.Request{Principal: identity.Principal(who), Workspace: workspace}
		relayed, err := relay{f.Service, req, meta.CallGroup, map[uint64]string{uint64(d.ID): "cheap"}, mergeKey{}}.groupUsage(ctx, call)
		if err != nil || len(direct.Drives) != 1 || len(relayed.Drives) != 1 || relayed.Drives[0].MaxBytes != 2<<30 {
			f.Errorf("the usage of one drive is %v, and relayed %v, %v", direct.Drives, relayed.Drives, err)
		}
		f.ask(who, "DELETE /cheap", 200, "")
		f.ask(who, "GET /cheap-2", 200, ruledSpec)
		if n := records.listed.Load() - before; n != 0 {
			f.Errorf("calls about one drive of workspace %s listed %d records", workspace, n)
		}
	}

	// A shortened name is looked for among the names that start like it.
	who, long := apitest.Admin, strings.Repeat("x", 48)
	who.Workspace = "evaluation-team"
	f.ask(who, `POST / {"metadata":{"name":"`+long+`"},`+ruledSpec+`}`, 200, "")
	before := records.listed.Load()
	f.ask(who, "POST /"+long+`/fork {"targetName":"y`+long+`"}`, 200, ruledSpec)
	f.ask(who, "GET /"+long+"/family", 200, `"forks":[{"name":"y`+long)
	if n := records.listed.Load() - before; n != 2 {
		f.Errorf("finding 2 shortened names listed %d records", n)
	}
}

// interruptedFork runs without a reconciler.
func (f family) interruptedFork(records *countedLists) {
	f.createRuled("planned")
	records.putsLeft.Store(2)
	f.ask(apitest.Admin, `POST /planned/fork {"targetName":"killed","ttl":"1h","labels":{"run":"7"}}`, 503, "")
	_, err := f.Cluster.Find(f.Context(), "killed")
	f.must(err)
	for _, want := range []string{"expiresAt", `"run":"7"`, ruledSpec} {
		f.ok("GET /killed", want)
	}
	f.ask(apitest.Admin, `POST /planned/fork {"targetName":"failed","ttl":"1h","snapshotId":"absent"}`, 404, "absent")
	f.ok(`POST / {"metadata":{"name":"failed"}}`, "")

	owner := Workload{Workspace: "w", Type: "sandbox", Name: "writer", Region: "lab"}
	own := ownfork.Set{Mounts: []ownfork.ForkMount{{Name: "halfway", From: "planned", DrivePath: "/"}}}
	records.putsLeft.Store(2)
	if err := (OwnForks{f.Service}).Create(f.Context(), owner, own, nil); !errs.Is(err, errs.Unavailable) {
		f.Errorf("a workload's interrupted fork: %v", err)
	}
	f.must(OwnForks{f.Service}.End(f.Context(), owner, own))
	f.ask(apitest.Admin, "GET /halfway", 404, "")

	parent, err := f.Find(f.Context(), "w", "planned")
	f.must(err)
	for name, from := range map[string]string{"early": "planned", "hopeless": "planned@absent", "overtaken": "planned"} {
		f.must(f.Drives.Create(f.Context(), &resource{
			Workspace: "w", Name: name, Spec: Stored{Expires: time.Now().Add(time.Hour)}, Status: State{ForkFrom: from, Origin: origin{Drive: parent.ID}},
		}))
	}
	f.forkInCluster("failed", "overtaken")
	f.ok("GET /early", "expiresAt")
	f.ask(apitest.Admin, "GET /hopeless", 404, "")
	if at := f.expires("overtaken"); !at.IsZero() {
		f.Errorf("another drive has got the lifetime of a planned fork: %v", at)
	}
}

func (f family) heldBySnapshots() {
	f.createRuled("held")
	ctx, versions := f.Context(), f.Versions()
	for _, keep := range []time.Duration{0, time.Nanosecond} {
		owner, set := Workload{Workspace: "w", Type: "sandbox", Name: "writer", Region: "lab"}, ownfork.Set{Keep: keep}
		set.Mounts = []ownfork.ForkMount{{Name: "attempt", From: "held", DrivePath: "/"}}
		f.must(OwnForks{f.Service}.Create(ctx, owner, set, nil))
		tags := []string{ownfork.SnapshotTag(kernel.NewUID()), ownfork.SnapshotTag(kernel.NewUID())}
		for _, tag := range append(tags, "sandbox-notes") {
			f.must(versions.Snapshot(ctx, "w", "attempt", tag))
		}
		f.must(OwnForks{f.Service}.End(ctx, owner, set))
		f.ok(`PUT /attempt {"metadata":{},"spec":{"size":3}}`, "expiresAt") // waits for the reconciler
		for _, tag := range tags {
			f.must(versions.DeleteSnapshot(ctx, "w", "attempt", tag))
		}
		f.ask(apitest.Admin, "GET /attempt", 404, "")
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
	f.must(forks.Create(ctx, as("writer"), set, nil))
	for range 2 {
		f.must(forks.End(ctx, as("writer"), set))
		f.ask(apitest.Admin, "GET /own", 404, "")
	}

	f.must(forks.Create(ctx, as("writer"), set, nil))
	deleted, err := f.get(ctx, "w", "own")
	f.must(err)
	f.must(f.Cluster.Delete(ctx, "own"))
	f.forkInCluster("source", "own") // somebody else takes the name
	f.must(f.removeExactly(ctx, deleted))
	f.must(forks.End(ctx, as("writer"), set))
	if err := forks.Create(ctx, as("writer"), set, nil); !errs.Is(err, errs.Exist) {
		f.Errorf("the workload has taken another drive for its fork: %v", err)
	}
	f.ok("DELETE /own", "")

	for range 2 {
		f.must(forks.Create(ctx, as("writer"), set, nil))
		f.ok("GET /own", `"endsWith":"sandbox/writer"`)
		f.ok("GET /own", `"agentdrive-sandbox":"writer"`)
		f.ok("GET /own", ruledSpec)
	}
	set.Keep = time.Hour
	f.must(forks.End(ctx, as("writer"), set))
	first := f.expires("own")
	f.must(forks.End(ctx, as("writer"), set))
	if again := f.expires("own"); first.IsZero() || !again.Equal(first) {
		f.Errorf("the fork expires at %v, and then at %v", first, again)
	}
	f.ok(`PUT /own {"metadata":{},"spec":{"ttl":"never"}}`, "")
	for _, set.Keep = range []time.Duration{time.Hour, 0} {
		f.must(forks.End(ctx, as("writer"), set))
		if at := f.expires("own"); !at.IsZero() {
			f.Errorf("a fork whose ttl is never expires at %v", at)
		}
	}
}
