package server

import (
	"slices"
	"strings"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func TestFirstPageHasAtLeastOneItem(t *testing.T) {
	for size, want := range map[int]int{10: 3, pageBytes * 2 / 5: 2, 2 * pageBytes: 1} {
		page, more, err := firstPage(slices.Repeat([]meta.DriveUse{{Name: strings.Repeat("x", size)}}, 3))
		if err != nil || len(page) != want || more != (want < 3) {
			t.Errorf("names of %d bytes: %d items, more %v, %v", size, len(page), more, err)
		}
	}
}

func testStatusService(t *testing.T, w *world) {
	cfg := *w.srv.cfg
	cfg.Zone, cfg.Rack, cfg.Host = "z", "r", "h"
	status := &statusService{cfg: &cfg, dir: w.srv.dir, replicas: w.srv.replicas, balancer: w.srv.balancer, checker: w.srv.drives.checker, refusals: new(refusals)}
	if got := must(status.hello(w.ctx, nil)); got.Server != 1 || got.Formation.IsZero() || !slices.Equal(got.Groups, []uint32{0, 1}) {
		t.Errorf("hello: %+v", got)
	}
	if got := must(status.serverState(w.ctx, nil)); got.Domain != "z/r/h" || got.Disk.Used == 0 || len(got.Groups) != 2 || got.Groups[1].Leader != 1 {
		t.Errorf("server: %+v", got)
	}

	d := w.drive("reported")
	se := w.open(d)
	se.file("f")
	group := must(status.groupState(w.ctx, &meta.GroupCall{Group: 1, Paged: true, AfterDrive: d.ID - 1, AfterSession: se.welcome.Session - 1}))
	if group.More || len(group.Drives) != 1 || group.Drives[0].Name != d.Name || len(group.Sessions) != 1 || group.Sessions[0].Drive != d.ID {
		t.Errorf("the last page: %+v", group)
	}
	if got := must(status.activity(w.ctx, &meta.ActivityCall{Group: 1, After: d.ID - 1})).Drives; len(got) != 1 || len(got[0].Mounts) != 1 {
		t.Errorf("activity: %+v", got)
	}

	must(w.srv.drives.changeDrive(w.ctx, &state.MarkDrive{Name: d.Name, Deleting: true}))
	if got := must(status.groupState(w.ctx, &meta.GroupCall{Audit: true})).Operations; !slices.Equal(got, []meta.Operation{{Kind: "deletion", Drive: d.Name}}) {
		t.Errorf("unfinished: %+v", got)
	}
	must(w.srv.replicas.root.submit(w.ctx, &state.RemoveDrive{Name: d.Name}))
	if n := must(status.groupState(w.ctx, &meta.GroupCall{Group: 1, Audit: true})).UnlistedDrives; n != 1 {
		t.Errorf("%d drives that group 0 has forgotten", n)
	}

	status.replicas = w.withoutDriveGroups()
	_, err := status.groupState(w.ctx, &meta.GroupCall{Group: 1, Audit: true})
	wantError(t, err, errs.NotLeader, "not on server 1")
	_, err = status.activity(w.ctx, &meta.ActivityCall{Group: 2})
	wantError(t, err, errs.Invalid, "no group 2")
	cfg.Dir += "/absent"
	if _, err := status.serverState(w.ctx, nil); err == nil {
		t.Error("a server without its directory reported its disk")
	}
}
