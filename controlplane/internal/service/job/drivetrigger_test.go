package job

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
	"agentdrive/internal/manifest"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
)

// feed is the one drive, "in". A cursor is an index into changes, plus one.
type feed struct {
	mu      sync.Mutex
	changes []meta.Change
	dropped uint64
}

func (d *feed) Find(_ context.Context, _, name string) (meta.DriveInfo, error) {
	if name != "in" {
		return meta.DriveInfo{}, errs.E("", errs.NotExist, "no such drive", nil)
	}
	return meta.DriveInfo{ID: 1}, nil
}

func (d *feed) Feed(ctx context.Context, call meta.FeedCall) (meta.FeedReply, error) {
	if call.Cursor != 0 && retry.Sleep(ctx, 300*time.Millisecond) != nil {
		return meta.FeedReply{}, ctx.Err()
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	reply := meta.FeedReply{Root: 1, Cursor: uint64(len(d.changes)) + 1}
	if call.Cursor == 0 {
		return reply, nil
	} else if call.Cursor <= d.dropped {
		return reply, errs.E("", errs.Range, "lost", nil)
	}
	reply.Changes = slices.Clone(d.changes[call.Cursor-1:])
	return reply, nil
}

func (d *feed) write(paths ...string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, p := range paths {
		d.changes = append(d.changes, meta.Change{Op: meta.Written, Path: p, Author: "by/" + p[len(p)-1:]})
	}
}

func withDriveTrigger(t *testing.T, test func(f *fixture, d *feed)) {
	trigger := JobTrigger{Type: "drive", Configuration: JobTriggerConfig{Drive: "in", DrivePath: "inbox/"}}
	withJob(t, template{Timeout: 60, Triggers: []JobTrigger{trigger}}, func(f *fixture) {
		d := &feed{}
		d.write("inbox/old")
		f.Drives = d
		f.runFor(time.Second)
		test(f, d)
	})
}

// triggered returns the input of each execution, oldest first.
func (f *fixture) triggered() (inputs []string) {
	page, err := f.executions.List(f.t.Context(), f.job.UID, kernel.Query{Order: kernel.OldestFirst}, nil)
	f.must(nil, err)
	for _, e := range page.Items {
		in := e.Spec.Inputs[0].(map[string]any)
		inputs = append(inputs, fmt.Sprint(in["paths"], in["authors"], in["rescan"]))
	}
	return inputs
}

func TestDriveTriggerBatchesAndSurvivesRestarts(t *testing.T) {
	withDriveTrigger(t, func(f *fixture, d *feed) {
		d.write("inbox/b", "inbox2/no", "inbox/a", "inbox/b") // while the control plane is down
		f.runFor(time.Second)                                 // stops before the quiet period ends
		time.AfterFunc(4*time.Second, func() { d.write("inbox/c") })
		time.AfterFunc(9*time.Second, func() { d.write("inbox/d") }) // the first execution still runs
		f.runFor(time.Minute)
		f.runFor(time.Minute)
		if got, want := f.triggered(), []string{"[/inbox/a /inbox/b] [by/a by/b] false", "[/inbox/c /inbox/d] [by/c by/d] false"}; !slices.Equal(got, want) {
			f.t.Errorf("got %q, want %q", got, want)
		}
		f.must(f.jobs.MarkDeleted(f.t.Context(), "w", "j"))
		f.runFor(time.Minute)
		if left, err := f.Records.List(f.t.Context(), "", "", 0); err != nil || len(left) != 0 {
			f.t.Errorf("%d records are left, %v", len(left), err)
		}
	})
}

func TestDriveTriggerAsksForRescan(t *testing.T) {
	withDriveTrigger(t, func(f *fixture, d *feed) {
		d.write("inbox/lost")
		d.dropped = 2
		f.runFor(time.Minute)
		for i := range 100_000 {
			d.write(fmt.Sprint("inbox/<", i))
		}
		f.runFor(time.Minute)
		if got := f.triggered(); len(got) != 2 || got[0] != "[] [] true" || !strings.HasSuffix(got[1], "] true") {
			f.t.Errorf("got %.100q", got)
		}
	})
}

func TestDriveTriggerValidation(t *testing.T) {
	withDriveTrigger(t, func(f *fixture, _ *feed) {
		fromSource := withSourceTriggers(nil, []manifest.WatchedPath{{Drive: "typo"}})
		for want, err := range map[string]error{
			"create it first":           f.checkWatchedDrives(f.t.Context(), "w", fromSource),
			"needs configuration.drive": checkTriggers([]JobTrigger{{Type: "drive"}}, true),
			`of type "drive"`:           checkTriggers([]JobTrigger{{Type: "cron", Configuration: JobTriggerConfig{Drive: "in"}}}, true),
		} {
			if !strings.Contains(fmt.Sprint(err), want) {
				f.t.Errorf("got %v, want %q", err, want)
			}
		}
	})
}
