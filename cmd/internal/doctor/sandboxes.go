package doctor

import (
	"bytes"
	"io/fs"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// sandboxes reports nothing as Missing, because drives work without them.
func (h Host) sandboxes(add adder) {
	if !h.Root {
		add("sandboxes", Note, "not checked; they need root", "")
		return
	}
	if path, found := h.Find("runc"); found {
		add("runc", OK, path, "")
	} else {
		add("runc", Warn, "not found; sandboxes cannot run", "apt-get install runc")
	}
	h.cgroups(add)
	switch chains, err := h.DroppingChains(); {
	case err != nil:
		add("forwarding", Warn, "cannot read nftables, so sandboxes may have no network: "+err.Error(), "use a kernel with nf_tables")
	case len(chains) > 0:
		add("forwarding", Warn, "sandboxes reach nothing: "+strings.Join(chains, ", ")+" drops forwarded packets, as Docker and ufw set it",
			"iptables -I FORWARD -i adsb+ -j ACCEPT; iptables -I FORWARD -o adsb+ -j ACCEPT")
	default:
		add("forwarding", OK, "no nftables chain drops the packets of sandboxes", "")
	}
}

func (h Host) cgroups(add adder) {
	exists := func(name string) bool {
		_, err := fs.Stat(h.Sys, "sys/fs/cgroup/"+name)
		return err == nil
	}
	unified, _ := fs.ReadFile(h.Sys, "sys/fs/cgroup/cgroup.controllers") // absent with version 1
	missing := slices.DeleteFunc([]string{"cpu", "memory", "pids"}, func(name string) bool {
		return slices.Contains(strings.Fields(string(unified)), name) || exists(name+"/cgroup.procs")
	})
	switch {
	case !exists("cgroup.controllers") && !exists("devices"):
		add("cgroups", Warn, "none in /sys/fs/cgroup; sandboxes cannot run", "mount -t cgroup2 none /sys/fs/cgroup")
	case len(missing) > 0:
		add("cgroups", Warn, "sandboxes have no limit on "+strings.Join(missing, ", "), "enable these cgroup controllers")
	case !exists("cgroup.controllers") && !exists("unified/cgroup.controllers"):
		add("cgroups", Note, "version 1 only; sandboxes never enter standby", "boot with systemd.unified_cgroup_hierarchy=1")
	default:
		add("cgroups", OK, "cpu, memory, pids and freezer", "")
	}
}

// droppingChains finds forward chains with the policy drop, in tables where no
// rule names the devices of sandboxes. It does not see iptables-legacy.
func droppingChains() (names []string, err error) {
	conn, err := nftables.New()
	if err != nil {
		return nil, err
	}
	chains, err := conn.ListChains()
	for _, c := range chains {
		if c.Hooknum == nil || *c.Hooknum != *nftables.ChainHookForward || c.Policy == nil || *c.Policy != nftables.ChainPolicyDrop ||
			c.Table.Family != nftables.TableFamilyIPv4 && c.Table.Family != nftables.TableFamilyINet {
			continue
		}
		if !slices.ContainsFunc(chains, func(other *nftables.Chain) bool {
			return other.Table.Name == c.Table.Name && other.Table.Family == c.Table.Family && namesSandboxes(conn, other)
		}) {
			names = append(names, "chain "+c.Name+" of table "+c.Table.Name)
		}
	}
	return names, err
}

func namesSandboxes(conn *nftables.Conn, c *nftables.Chain) bool {
	rules, _ := conn.GetRules(c.Table, c) // a chain that cannot be read counts as no exception
	for _, r := range rules {
		for _, e := range r.Exprs {
			if compare, ok := e.(*expr.Cmp); ok && bytes.HasPrefix(compare.Data, []byte("adsb")) {
				return true
			}
		}
	}
	return false
}
