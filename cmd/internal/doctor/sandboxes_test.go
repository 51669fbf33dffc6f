package doctor

import (
	"os"
	"runtime"
	"slices"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"agentdrive/internal/testing/need"
)

func wantFinding(t *testing.T, h Host, name, state, when string) {
	t.Helper()
	findings := Examine(h).Findings
	if f := findings[slices.IndexFunc(findings, func(f Finding) bool { return f.Name == name })]; f.State != state || state != OK && f.Todo == "" {
		t.Errorf("%s: got %+v, want %s", when, f, state)
	}
}

func TestForwardingIsProbed(t *testing.T) {
	need.Network(t)
	runtime.LockOSThread() // the thread and its network namespace end with the test
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("0"), 0); err != nil { // as before the first `up`
		t.Fatal(err)
	}
	h, conn := healthy(), &nftables.Conn{}
	h.Connect = ThisHost("").Connect
	expect := func(state, when string) {
		t.Helper()
		if err := conn.Flush(); err != nil {
			t.Fatal(err)
		}
		wantFinding(t, h, "forwarding", state, when)
	}
	expect(OK, "without a firewall")
	table := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyIPv4, Name: "filter"})
	chain := conn.AddChain(&nftables.Chain{
		Table: table, Name: "FORWARD", Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookForward,
		Priority: nftables.ChainPriorityFilter, Policy: new(nftables.ChainPolicyDrop),
	})
	accept := func(direction expr.MetaKey) {
		conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{
			&expr.Meta{Key: direction, Register: 1}, &expr.Cmp{Register: 1, Data: []byte("adsb")}, &expr.Verdict{Kind: expr.VerdictAccept},
		}})
	}
	accept(expr.MetaKeyIIFNAME)
	expect(Warn, "when replies are dropped")
	accept(expr.MetaKeyOIFNAME)
	expect(OK, "with the advised rules")
	conn.FlushChain(chain)
	conn.AddChain(&nftables.Chain{Table: table, Name: "DOCKER-USER"})
	expect(OK, "with Docker's policy")
	if rules, err := conn.GetRules(table, chain); len(rules) > 0 || err != nil {
		t.Errorf("%d rules were left behind: %v", len(rules), err)
	}
}

func TestProgramsAreProbed(t *testing.T) {
	need.Admin(t)
	probe := func(flags uintptr) Host {
		h, disk := healthy(), t.TempDir()
		if err := unix.Mount("data", disk, "tmpfs", flags, ""); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { unix.Unmount(disk, unix.MNT_DETACH) })
		h.Execute = ThisHost(disk + "/not/yet").Execute
		return h
	}
	wantFinding(t, probe(unix.MS_NOEXEC), "programs", OK, "with noexec")
	wantFinding(t, probe(unix.MS_RDONLY), "programs", Warn, "on a read-only disk")
}

func TestMountsAreProbed(t *testing.T) {
	need.FUSE(t)
	h := healthy()
	h.Mount = ThisHost("").Mount
	wantFinding(t, h, "mounts", OK, "with FUSE")
}

func TestSandboxesAreProbed(t *testing.T) {
	need.Cgroups(t)
	need.Loop(t)
	need.Programs(t, "runc")
	h, data := healthy(), t.TempDir()
	h.Sandbox, h.Loop = ThisHost(data).Sandbox, ThisHost(data).Loop
	wantFinding(t, h, "sandboxes", OK, "with runc")
	wantFinding(t, h, "loop devices", OK, "with loop devices")
	broken := t.TempDir()
	if err := os.WriteFile(broken+"/runc", []byte("#!/bin/sh\nexit 1\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", broken)
	wantFinding(t, h, "sandboxes", Warn, "with a runc that fails")
	if left, err := os.ReadDir(data); len(left) > 0 || err != nil {
		t.Errorf("%v was left behind: %v", left, err)
	}
}

func TestSharedPagesAreProbed(t *testing.T) {
	h := healthy()
	wantFinding(t, h, "shared pages", OK, "with passthrough")
	h.Share = func() error { return unix.EPERM }
	wantFinding(t, h, "shared pages", Note, "without it")
}
