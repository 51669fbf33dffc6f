package egressip

import (
	"context"
	"net/netip"
	"strings"
	"testing"

	"agentdrive/controlplane/api/apitest"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/region"
)

func TestReservations(t *testing.T) {
	regions, err := region.Parse("local,far")
	if err != nil {
		t.Fatal(err)
	}
	first, second := netip.MustParseAddr("203.0.113.1"), netip.MustParseAddr("203.0.113.2")
	var users []User
	s := New(Config{
		Records: kernel.NewMemory(), Regions: regions, Pool: []netip.Addr{first, second}, Shared: []netip.Addr{second.Next()},
		Users: func(context.Context, string) ([]User, error) { return users, nil },
	})
	expect := func(workspace, method, path, name string, status int, want string) {
		t.Helper()
		who := apitest.Admin
		who.Workspace = workspace
		var body any
		if name != "" {
			body = `{"metadata": {"name": "` + name + `"}}`
		}
		if got := apitest.New(t, who, s).Do(method, "/v0"+path, body); got.Status != status || !strings.Contains(string(got.Body), want) {
			t.Errorf("%s %s: %d %s; want %d %s", method, path, got.Status, got.Body, status, want)
		}
	}
	const all, g = "/vpcs/default/egressgateways", "/vpcs/default/egressgateways/g"
	expect("w", "POST", "/vpcs/own/egressgateways", "g", 501, "default")
	expect("w", "POST", all, "g", 200, "local")
	expect("x", "POST", all, "g", 200, "local")
	if _, err := s.Assign(t.Context(), "w", "g", "local"); err == nil {
		t.Error("an empty gateway assigned an address")
	}
	expect("w", "POST", g+"/ips", "a", 200, first.String())
	expect("w", "POST", g+"/ips", "a", 409, "already exists")
	expect("w", "POST", g+"/ips", "b", 200, second.String())
	expect("x", "POST", g+"/ips", "a", 409, "--egress-addresses")
	expect("x", "GET", "/egressips", "", 200, "[]")
	users = []User{{"box", "g", first}}
	if got, err := s.Assign(t.Context(), "w", "g", "local"); got != second {
		t.Errorf("assigned %v, %v; want the unused address", got, err)
	}
	if _, err := s.Assign(t.Context(), "w", "g", "far"); err == nil {
		t.Error("assigned an address in another region")
	}
	expect("w", "DELETE", g, "", 409, "sandbox box")
	expect("w", "DELETE", g+"/ips/a", "", 409, "sandbox box")
	expect("w", "DELETE", g+"/ips/b", "", 200, second.String())
	if s.Confirm(t.Context(), "w", "g", second) == nil || s.Confirm(t.Context(), "w", "g", first) != nil {
		t.Error("only the address that is still reserved must be confirmed")
	}
	expect("x", "POST", g+"/ips", "a", 200, second.String())
	s.Pool = s.Pool[:1]
	expect("x", "GET", g+"/ips/a", "", 200, "FAILED")
	expect("w", "GET", "/publicIps?region=far", "", 200, "203.0.113.3/32")
}
