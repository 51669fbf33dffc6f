package cluster

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"agentdrive/internal/daemon/procfs"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// A process can be cut off the network if it runs in a group (gid) of its own:
// by that the kernel's packet filter knows its sockets, those too that it opens
// while it is cut off.

// apart returns the command line that runs args in the group of what has this
// name, which no other process of the host is in.
func (c *Cluster) apart(name string, args []string) []string {
	i := slices.Index(c.groups, name)
	if i < 0 {
		i = len(c.groups)
		c.groups = append(c.groups, name)
	}
	gid := os.Getpid()<<8 | i // other clusters are tested at the same time
	return append([]string{"setpriv", "--keep-groups", "--regid", strconv.Itoa(gid)}, args...)
}

// setApart starts the metaservers again, each in a group of its own.
func (c *Cluster) setApart() {
	c.t.Helper()
	var again []func()
	for _, s := range c.Status().ByRole(Meta) {
		again = append(again, c.Kill(s))
	}
	for _, start := range again {
		start()
	}
}

// SpawnApart is Spawn for a server that can be Cut off.
func (c *Cluster) SpawnApart(name string, args ...string) int {
	c.t.Helper()
	return c.SpawnProgram(name, c.o.Bin, args...)
}

// SpawnProgram is SpawnApart for another binary, such as that of a release.
func (c *Cluster) SpawnProgram(name, program string, args ...string) int {
	c.t.Helper()
	return c.spawn(name, c.apart(name, append([]string{program}, args...))...)
}

// MountApart is Mount for a mount that can be Cut off.
func (c *Cluster) MountApart(drive, name string, flags ...string) string {
	c.t.Helper()
	dir := c.mountpoint(name)
	// The kernel lets in the daemon's own group alone, unless told otherwise.
	args := append([]string{c.o.Bin, "mount", drive, dir, "--allow-other"}, flags...)
	if r := c.exec(c.apart(name, args)...); r.Code != 0 {
		c.t.Fatal(r)
	}
	return dir
}

// RunApart is Run for a command whose daemon can be Cut off.
func (c *Cluster) RunApart(name string, args ...string) Result {
	return c.exec(c.apart(name, append([]string{c.o.Bin}, args...))...)
}

// Cut drops every packet from and to a process, which is a metaserver of a
// cluster with Options.Apart or the daemon of MountApart, until heal. Nobody
// is told: connections stay and are silent.
func (c *Cluster) Cut(pid int) (heal func()) {
	c.t.Helper()
	return c.CutExcept(pid)
}

// CutExcept is Cut, but keeps the connections to some servers.
func (c *Cluster) CutExcept(pid int, reachable ...Server) (heal func()) {
	c.t.Helper()
	gid, err := groupOf(pid)
	if err != nil {
		c.t.Fatal(err)
	}
	if gid>>8 != uint32(os.Getpid()) {
		c.t.Fatalf("process %d has no group of its own", pid)
	}
	table := &nftables.Table{Family: nftables.TableFamilyINet, Name: fmt.Sprint(tablePrefix, gid)}
	if err := dropGroup(table, gid, reachable); err != nil {
		c.t.Fatalf("nftables: %v", err)
	}
	healed := false
	heal = func() {
		c.t.Helper()
		if healed {
			return
		}
		healed = true
		if err := remove(table); err != nil {
			c.t.Errorf("nftables: %v", err)
		}
	}
	c.t.Cleanup(heal)
	return heal
}

// dropGroup installs a table that drops the packets of a group's connections.
// Only an outgoing packet tells whose it is. It marks its connection, and by the
// mark those of the other direction are known. (Connections that the kernel has
// lost track of, after an earlier cut, bear no mark: what comes in on them gets
// no answer.)
func dropGroup(table *nftables.Table, gid uint32, reachable []Server) error {
	conn, err := nftables.New()
	if err != nil {
		return err
	}
	if err := sweepTables(conn); err != nil {
		return err
	}
	conn.AddTable(table)
	accept := nftables.ChainPolicyAccept
	chain := func(name string, hook *nftables.ChainHook) *nftables.Chain {
		return conn.AddChain(&nftables.Chain{Table: table, Name: name, Type: nftables.ChainTypeFilter,
			Hooknum: hook, Priority: nftables.ChainPriorityFilter, Policy: &accept})
	}
	id := binary.NativeEndian.AppendUint32(nil, gid)
	group := &expr.Meta{Key: expr.MetaKeySKGID, Register: 1}
	is := &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: id}
	drop := &expr.Verdict{Kind: expr.VerdictDrop}
	out, in := chain("out", nftables.ChainHookOutput), chain("in", nftables.ChainHookInput)
	for _, s := range reachable {
		address, err := netip.ParseAddrPort(s.Address)
		if err != nil {
			return err
		}
		conn.AddRule(&nftables.Rule{Table: table, Chain: out, Exprs: []expr.Any{
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2}, // the destination port
			&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binary.BigEndian.AppendUint16(nil, address.Port())},
			&expr.Verdict{Kind: expr.VerdictAccept},
		}})
	}
	for _, r := range []struct {
		chain *nftables.Chain
		exprs []expr.Any
	}{
		{out, []expr.Any{group, is, &expr.Ct{Key: expr.CtKeyMARK, Register: 1, SourceRegister: true}}},
		{out, []expr.Any{group, is, drop}},
		{in, []expr.Any{&expr.Ct{Key: expr.CtKeyMARK, Register: 1}, is, drop}},
	} {
		conn.AddRule(&nftables.Rule{Table: table, Chain: r.chain, Exprs: r.exprs})
	}
	return conn.Flush()
}

// tablePrefix begins the names of tables; the group follows.
const tablePrefix = "agentdrive-cut-"

// sweepTables removes what tests left that were killed.
func sweepTables(conn *nftables.Conn) error {
	tables, err := conn.ListTablesOfFamily(nftables.TableFamilyINet)
	if err != nil {
		return err
	}
	for _, t := range tables {
		var gid int
		if n, _ := fmt.Sscanf(t.Name, tablePrefix+"%d", &gid); n == 1 && !procfs.Runs(gid>>8) {
			conn.DelTable(t)
		}
	}
	return nil
}

func remove(table *nftables.Table) error {
	conn, err := nftables.New()
	if err != nil {
		return err
	}
	conn.DelTable(table)
	return conn.Flush()
}

// groupOf reads the gid of a process.
func groupOf(pid int) (uint32, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(b), "\nGid:")
	var gid uint32
	_, err = fmt.Sscan(rest, &gid)
	return gid, err
}
