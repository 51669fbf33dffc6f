package oci

import (
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"testing"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

func (h *host) execAs(id, user, command string) string {
	h.t.Helper()
	body, err := json.Marshal(map[string]any{"command": command, "user": user, "waitForCompletion": true})
	if err != nil {
		h.t.Fatal(err)
	}
	var out struct{ Logs string }
	h.ask(id, http.MethodPost, "/process", body, &out)
	return strings.TrimSpace(out.Logs)
}

func TestProgramsGetTheirPrivileges(t *testing.T) {
	h := newHost(t)
	s := spec("box")
	s.MemoryMiB = 512 // half of it holds three copies of the program
	if _, err := h.Start(testContext(t), s); err != nil {
		t.Fatal(err)
	}
	setUp := "cd /tmp; busybox cp " + programPath + " plain; busybox cp plain sudo; busybox cp plain ping; busybox chmod 4755 sudo; ./plain grant-raw ping"
	if got := h.exec("box", setUp); !strings.HasPrefix(got, "done") {
		t.Fatal(got)
	}
	for command, want := range map[string]string{
		"plain become-root": "refused", "sudo become-root": "done",
		"plain rawsocket": "refused", "ping rawsocket": "done", "ping become-root": "refused",
		"sudo mount": "refused", "sudo unshare": "refused", "sudo write /proc/sysrq-trigger": "refused",
	} {
		if got := h.execAs("box", "worker", "/tmp/"+command); !strings.HasPrefix(got, want) {
			t.Errorf("%s: got %q, want %s", command, got, want)
		}
	}
}

func TestLargeOwners(t *testing.T) {
	h := newHost(t)
	h.start("box")
	for _, id := range []string{"65535", "65536", "1000680000", "2147483647", "4294967294"} {
		if got := h.exec("box", "touch /f; busybox chown "+id+":"+id+" /f; busybox stat -c %u:%g /f"); got != id+":"+id {
			t.Errorf("owner %s: %q", id, got)
		}
	}
	if got := h.execAs("box", "1234567890:70001", "echo more >>/srv/staff; cat /srv/staff"); got != "of a company account\nmore" {
		t.Errorf("as the owner of a file in the image: %q", got)
	}
}

func TestNestingNeedsPermission(t *testing.T) {
	h := newHost(t)
	s := spec("nested")
	s.Labels = map[string]string{node.NestedLabel: "True"}
	if _, err := h.Start(testContext(t), s); !errs.Is(err, errs.Unsupported) || !strings.Contains(err.Error(), "--allow-nested") {
		t.Errorf("on a host that does not allow it: %v", err)
	}
	h.Runtime.cfg.AllowNested = true
	if state, err := h.Start(testContext(t), s); err != nil || !slices.Contains(state.Weaker, nestedNote) {
		t.Fatalf("%+v, %v", state, err)
	}
	h.start("plain")
	const confine = "busybox unshare -rmpf --mount-proc sh -c 'echo $$ $(id -u)'"
	for _, user := range []string{"root", "worker"} {
		if got := h.execAs("nested", user, confine); got != "1 0" {
			t.Errorf("%s in a nested sandbox: %q", user, got)
		}
		if got := h.execAs("plain", user, confine); !strings.Contains(got, "Operation not permitted") {
			t.Errorf("%s in a sandbox that has not asked: %q", user, got)
		}
	}
}
