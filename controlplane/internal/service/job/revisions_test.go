package job

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/region"
)

func (f *fixture) request(spec string) *api.Request {
	var in Job
	var err error
	f.Regions, err = region.Parse("local")
	f.must(nil, err)
	f.Gateway = func(string) string { return "" }
	f.PinImage = func(_ context.Context, _, ref string) (string, error) { return ref, nil }
	f.must(nil, json.Unmarshal([]byte(spec), &in.Spec))
	return &api.Request{Workspace: "w", Path: map[string]string{"name": "j"}, Body: &in}
}

func TestRevisions(t *testing.T) {
	withJob(t, template{}, func(f *fixture) {
		t, ctx := f.t, f.t.Context()
		put := func(format string, args ...any) (JobSpec, []JobRevision) {
			req := f.request(fmt.Sprintf(format, args...))
			job, err := f.update(ctx, req)
			f.must(job, err)
			f.runFor(2 * time.Second)
			list, err := f.listRevisions(ctx, req)
			f.must(list, err)
			return job.(Job).Spec, list.([]JobRevision)
		}
		var shown JobSpec
		var list []JobRevision
		for i := range 7 {
			shown, list = put(`{"runtime": {"image": "v%d", "maxRetries": %[1]d}, "triggers": [{"type": "cron", "configuration": {"schedule": "0 9 * * *"}}]}`, i)
		}
		echo, _ := json.Marshal(shown)
		if _, again := put("%s", echo); len(list) != maxRevisions || !list[0].Active || !list[1].PreviousActive || !slices.Equal(list, again) {
			t.Fatalf("%+v, and after an update without changes %+v", list, again)
		}
		if images, err := f.Images(ctx, "w"); err != nil || !slices.Contains(images, "v2") || slices.Contains(images, "v1") {
			t.Errorf("images in use: %v, %v", images, err)
		}
		shown.Revision.Active = list[1].ID
		echo, _ = json.Marshal(shown)
		if got, now := put("%s", echo); got.Runtime.Image != "v5" || !now[1].Active || !now[0].PreviousActive {
			t.Errorf("rollback with the whole spec: %+v, %+v", got, now)
		}
		for range 2 {
			if got, _ := put(`{"revision": {"active": %q}}`, list[4].ID); got.Runtime.Image != "v2" || got.Runtime.MaxRetries != 2 || len(got.Triggers) != 1 {
				t.Errorf("rollback: %+v", got)
			}
		}
		for spec, want := range map[string]string{
			`{"revision": {"active": "typo"}}`:                                           "has no revision",
			`{"revision": {"traffic": 10}}`:                                              "not implemented",
			`{"revision": {"active": "` + list[0].ID + `"}, "runtime": {"memory": 512}}`: "one at a time",
		} {
			if _, err := f.update(ctx, f.request(spec)); !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("%s: %v", spec, err)
			}
		}
		f.must(f.jobs.MarkDeleted(ctx, "w", "j"))
		f.runFor(2 * time.Second)
		f.must(nil, f.revisions.Each(ctx, f.job.UID, func(rev *revision) error { return fmt.Errorf("revision %s is left", rev.Name) }))
	})
}
