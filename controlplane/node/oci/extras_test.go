package oci

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/network"
	"agentdrive/internal/errs"
)

func TestLargeEnvironment(t *testing.T) {
	h := newHost(t)
	value := "a=b\n" + strings.Repeat("x", 4000)
	s := spec("large")
	s.Env = []node.Env{{Name: "BL_SANDBOX_USER", Value: "worker"}, {Name: "BIG", Value: value}}
	if _, err := h.Start(testContext(t), s); err != nil {
		t.Fatal(err)
	}
	if got := h.exec("large", "cat $BL_ENV_VAR_PATH"); !strings.HasSuffix(got, "\x00BIG\x00"+value+"\x00") {
		t.Errorf("the file: %.300q", got)
	}
	if got := h.exec("large", "touch /var/secrets/bl-env/x"); !strings.Contains(got, "Read-only") {
		t.Errorf("writing beside it: %q", got)
	}
	h.start("small")
	if got := h.exec("small", "ls /var/secrets"); !strings.Contains(got, "No such") {
		t.Errorf("a small environment has a file: %q", got)
	}
}

// A sandbox that asks for it administers its own network, and gets no further by that.
func TestNetAdmin(t *testing.T) {
	h := newHost(t)
	h.start("plain")
	s := spec("admin")
	s.NetAdmin, s.Tun = true, true
	state, err := h.Start(testContext(t), s)
	if err != nil || !slices.Contains(state.Weaker, netAdminNote) {
		t.Fatalf("%+v, %v", state, err)
	}
	for _, attempt := range []string{"firewall", "tunnel"} {
		if got := h.attack("admin", attempt); got != "done" {
			t.Errorf("%s, as asked for: %s", attempt, got)
		}
		if got := h.attack("plain", attempt); !strings.HasPrefix(got, "refused") {
			t.Errorf("%s, not asked for: %s", attempt, got)
		}
	}
	service, err := net.Listen("tcp", "0.0.0.0:0")
	if err != nil {
		t.Fatal(err)
	}
	defer service.Close()
	rec, err := h.read("admin")
	if err != nil {
		t.Fatal(err)
	}
	host, _ := network.Addresses(rec.Slot)
	for _, attempt := range []string{"bpf", "mount", "unshare", fmt.Sprintf("connect %s:%d", host, service.Addr().(*net.TCPAddr).Port)} {
		if got := h.attack("admin", attempt); !strings.HasPrefix(got, "refused") {
			t.Errorf("%s: %s", attempt, got)
		}
	}

	h.Runtime.cfg.NoNetAdmin = true
	h.start("hardened")
	if got := h.attack("hardened", "rawsocket"); !strings.HasPrefix(got, "refused") {
		t.Errorf("a raw socket on a host that forbids it: %s", got)
	}
	s.ID = "forbidden"
	if _, err := h.Start(testContext(t), s); !errs.Is(err, errs.Unsupported) {
		t.Errorf("on a host that forbids it: %v", err)
	}
}
