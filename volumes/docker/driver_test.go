package docker

import (
	"errors"
	"os"
	"strings"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

var errNoServer = errs.E("", errs.Unavailable, "no server answers", nil)

func TestForkEndsWithItsVolume(t *testing.T) {
	h := newHost(t)
	try := volume("try-1", "fork=project")
	h.ok("Create", try)
	h.ok("Create", volume("try-1", "FORK=project path=/"))
	h.fails("Create", volume("try-1", "drive=project"), "other options")
	h.ok("Create", volume("kept", "fork=project keep=true"))
	h.ok("Create", volume("shared", "drive=project"))
	h.wantDrives("kept project try-1")
	h.ok("Mount", try)
	if got, want := h.mounts.mounted["try-1"], h.driveCall(meta.CallFindDrive, "try-1").ID; got != want {
		t.Errorf("drive %d is mounted, want %d", got, want)
	}
	for _, name := range []string{"try-1", "kept", "shared", "try-1"} {
		h.ok("Remove", request{Name: name})
	}
	h.wantDrives("kept project")
	if left := h.ok("List", request{}).Volumes; len(left) > 0 || len(h.mounts.mounted) > 0 {
		t.Errorf("volumes %v and mounts %v are left", left, h.mounts.mounted)
	}
}

func TestOtherDrivesAreNeverDeleted(t *testing.T) {
	h := newHost(t)
	try := volume("try-1", "fork=project")
	h.ok("Create", try)
	other := h.neighbour()
	other.fails("Create", try, "-o drive=try-1")
	other.fails("Get", try, "no such volume")
	other.ok("Remove", try)
	h.wantDrives("project try-1")

	h.driveCall(meta.CallDelete, "try-1")
	other.ok("Create", try)
	h.fails("Mount", try, "was deleted")
	h.ok("Remove", try)
	h.wantDrives("project try-1")

	// The name is taken between the driver's check and its deletion.
	other.through(func(method string, forward func() error) error {
		if method == meta.CallDelete {
			h.driveCall(meta.CallDelete, "try-1")
			h.driveCall(meta.CallCreate, "try-1")
		}
		return forward()
	}).ok("Remove", try)
	h.wantDrives("project try-1")
}

func TestInterruptedCreation(t *testing.T) {
	h := newHost(t)
	try := volume("try-1", "fork=project")
	interrupt := func(reachesServers bool) {
		h.through(func(method string, forward func() error) error {
			if method != meta.CallFork {
				return forward()
			} else if reachesServers {
				h.check(forward())
			}
			return errNoServer
		}).fails("Create", try, "no server answers")
	}
	for _, reachesServers := range []bool{false, true} {
		for _, next := range []string{"Create", "Mount", "Get"} {
			interrupt(reachesServers)
			h.ok(next, try)
			if next != "Get" {
				h.wantDrives("project try-1")
			}
			h.ok("Remove", try)
			h.wantDrives("project")
		}
	}
	interrupt(false)
	h.neighbour().ok("Create", try)
	h.ok("Remove", try)
	h.wantDrives("project try-1")
}

func TestForkWithForksStays(t *testing.T) {
	h := newHost(t)
	parent, child := volume("parent", "fork=project"), volume("child", "fork=parent")
	h.ok("Create", parent)
	h.ok("Create", child)
	h.fails("Remove", parent, "such as child")
	h.ok("Remove", child)
	h.ok("Remove", parent)
	h.wantDrives("project")
}

func TestLastUserUnmounts(t *testing.T) {
	h := newHost(t)
	h.ok("Create", volume("v", "drive=project"))
	step := func(method, id string, wantMounted bool) {
		t.Helper()
		h.ok(method, request{Name: "v", ID: id})
		if _, mounted := h.mounts.mounted["v"]; mounted != wantMounted {
			t.Fatalf("after %s by %s: mounted is %t", method, id, mounted)
		}
	}
	step("Mount", "a", true)
	step("Mount", "a", true) // docker cp
	step("Unmount", "a", true)
	step("Unmount", "unknown", true)
	step("Mount", "b", true)
	step("Unmount", "a", true)
	step("Unmount", "b", false)
	if h.mounts.flushes != 3 {
		t.Errorf("got %d flushes, want one for each Unmount that left the mount", h.mounts.flushes)
	}

	step("Mount", "before a reboot", true)
	clear(h.mounts.mounted)
	step("Mount", "a", true)
	step("Unmount", "a", false)

	step("Mount", "a", true)
	h.mounts.failure = errors.New("cannot flush")
	h.fails("Unmount", request{Name: "v", ID: "a"}, "cannot flush")
	h.fails("Remove", request{Name: "v"}, "cannot flush")
	h.mounts.failure = nil
	step("Mount", "b", true)
	step("Unmount", "b", false)
}

func TestQueriesNeedNoCluster(t *testing.T) {
	h := newHost(t)
	try := volume("try_1", "fork=project path=/src ro")
	h.ok("Create", try)
	down := h.through(func(string, func() error) error { return errNoServer })
	down.fails("Create", volume("try-2", "fork=project"), "no server answers")
	down.fails("Mount", try, "no server answers")
	down.fails("Remove", try, "no server answers")
	got := down.ok("Get", try).Volume
	h.wantDrives("project " + got.Status.Drive)
	if want := (status{Drive: got.Status.Drive, Path: "/src", Mode: meta.ReadOnly.String(), ForkOf: "project"}); got.Status != want {
		t.Errorf("got %+v, want %+v", got.Status, want)
	}
	if list := down.ok("List", request{}).Volumes; len(list) != 1 || list[0].Mountpoint != down.ok("Path", try).Mountpoint {
		t.Errorf("the list is %+v", list)
	}
}

func TestBadRequests(t *testing.T) {
	h := newHost(t)
	h.fails("Create", volume("v", "drive=missing"), "drive list")
	h.fails("Create", volume("v", "fork=project@missing"), "missing")
	for _, name := range []string{"", "../v", "a/b", strings.Repeat("a", 201)} {
		h.fails("Create", volume(name, "drive=project"), "use up to 200")
		h.fails("Mount", volume(name, ""), "no such volume")
	}
	h.ok("Create", volume("damaged", "fork=project"))
	h.check(os.WriteFile(store(h.config.Dir).file("damaged"), []byte("{"), 0o600))
	h.fails("Remove", request{Name: "damaged"}, "delete that file")
	h.config.Meta = nil
	h.fails("Create", volume("v", "fork=project"), "cluster key or a login")
	if list := h.ok("List", request{}).Volumes; len(list) != 1 {
		t.Errorf("the list is %+v, want only the damaged volume", list)
	}
	for _, c := range []struct{ path, body, want string }{
		{"/Plugin.Activate", "", `{"Implements":["VolumeDriver"]}`},
		{"/VolumeDriver.Capabilities", "null\n", `{"Capabilities":{"Scope":"local"}}`},
		{"/VolumeDriver.Create", "{", `"Err"`},
		{"/VolumeDriver.Resize", "{}", "unknown call"},
	} {
		if got := h.post(c.path, []byte(c.body)).Body.String(); !strings.Contains(got, c.want) {
			t.Errorf("%s: got %s, want %s", c.path, got, c.want)
		}
	}
}
