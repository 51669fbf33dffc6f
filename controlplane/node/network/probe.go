package network

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node/internal/thread"
	"agentdrive/internal/errs"
)

const (
	// A probe takes two slots above those of sandboxes. Its choice is random, since several processes may probe at once.
	probeSlots = 8192
	// outsideDevices begins the names of the links that stand for the host's uplink in a probe.
	outsideDevices = "adup"
	probeAttempts  = 3
)

// probeDevices begins the names of the links that stand for a sandbox in a probe.
func (n *Network) probeDevices() string { return n.prefix + "p" }

// Check fails unless a connection from a sandbox passes through this host. It repeats its
// probe only after Watch has looked at the firewall again.
func (n *Network) Check() error {
	n.probing.Lock()
	defer n.probing.Unlock()
	if !n.probed.Swap(true) {
		n.probeErr = n.probe(false)
	}
	return n.probeErr
}

// CheckHost is Check for a host that may have no open Network. It leaves the host as it was.
func CheckHost() error {
	n := &Network{prefix: fmt.Sprintf("%s%04x", devices, rand.N(1<<16))}
	if _, err := new(nftables.Conn).ListTables(); err != nil {
		return errNoFirewall(err)
	}
	_ = n.setDockerException(true) // the probe shows whether the host needs it
	defer n.setDockerException(false)
	servers, err := nameServers(os.DirFS("/"))
	if err == nil {
		err = n.useNameServers(servers)
	}
	if err != nil {
		return err
	}
	defer n.relay.close()
	return n.probe(true)
}

// probe connects two new network namespaces to the host, one as a sandbox and one as the outside,
// and opens a TCP connection between them. With forward, the host need not have IP forwarding on.
func (n *Network) probe(forward bool) (err error) {
	slot := Slots + 2*rand.N(probeSlots)
	var ends [2]*os.File
	for i, prefix := range []string{n.probeDevices(), outsideDevices} {
		name := fmt.Sprintf("%s%04x", prefix, slot)
		if ends[i], err = emptyNamespace(); err == nil {
			defer ends[i].Close()
			defer netlink.LinkDel(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: name}}) // or it goes with the namespace, a moment later
			err = n.connect(name, slot+i, ends[i])
		}
		if err == nil && forward {
			err = os.WriteFile("/proc/sys/net/ipv4/conf/"+name+"/forwarding", []byte("1"), 0)
		}
		if err != nil {
			return errs.E("", errs.Unsupported, "cannot connect a network namespace to this host", err).WithHint("sandboxes need root and a kernel with veth")
		}
	}
	_, outside := Addresses(slot + 1)
	server := netip.AddrPortFrom(outside, 443).String()
	var l net.Listener
	if err := thread.InNetwork(ends[1], func() (err error) { l, err = net.Listen("tcp4", server); return err }); err != nil {
		return err
	}
	defer l.Close()
	if !connects(ends[0], server) {
		return errs.E("", errs.Unavailable, "this host does not forward their connections", nil).
			WithHint("keep net.ipv4.ip_forward on, and let the firewall forward both directions: " +
				"`iptables -I FORWARD -i " + devices + "+ -j ACCEPT; iptables -I FORWARD -o " + devices + "+ -j ACCEPT`")
	}
	if n.relay != nil && !connects(ends[0], n.relay.tcp.Addr().String()) {
		return errs.E("", errs.Unavailable, "this host's firewall drops their DNS queries", nil).
			WithHint("`iptables -I INPUT -i " + devices + "+ -d " + relayAddr.String() + " -j ACCEPT`")
	}
	return nil
}

func connects(ns *os.File, server string) bool {
	for range probeAttempts {
		var conn net.Conn
		if thread.InNetwork(ns, func() (err error) { conn, err = net.DialTimeout("tcp4", server, time.Second); return err }) == nil {
			conn.Close()
			return true
		}
	}
	return false
}

// emptyNamespace returns an empty network namespace.
func emptyNamespace() (ns *os.File, err error) {
	err = thread.Run(func() (err error) {
		if err = unix.Unshare(unix.CLONE_NEWNET); err == nil {
			ns, err = os.Open("/proc/thread-self/ns/net")
		}
		return err
	})
	return ns, err
}
