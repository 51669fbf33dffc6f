package network

import (
	"errors"
	"fmt"
	"hash/crc32"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
)

// Config says what sandboxes reach.
type Config struct {
	// Owner tells agents of one host apart: their data directory.
	Owner string
	// Allow lists addresses that sandboxes reach although they are the host's
	// or private, such as the platform's API. Loopback addresses cannot be
	// reached from a sandbox and are refused.
	Allow []netip.AddrPort
	// Deny lists ranges out of reach; nil takes Private. Metadata addresses,
	// sandboxes and the host are always out of reach.
	Deny []netip.Prefix
	// Sources are the IPv4 addresses of this host that SetSource accepts.
	Sources []netip.Addr
}

// Private returns the ranges that sandboxes do not reach unless configured.
func Private() []netip.Prefix {
	return prefixes("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10")
}

// always lists what no configuration opens: this network, loopback, metadata
// services, sandboxes, multicast and reserved ranges.
func always() []netip.Prefix {
	return prefixes("0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", azureHost, pool, "224.0.0.0/3")
}

// azureHost looks public, but serves an Azure VM's secrets. It is also the VM's name
// server, whose port 53 the rules open before they drop anything.
const azureHost = "168.63.129.16/32"

// pool is where sandboxes have their addresses: the range for benchmarks of
// network devices, which nobody routes.
const pool = "198.18.0.0/15"

func prefixes(texts ...string) []netip.Prefix {
	out := make([]netip.Prefix, len(texts))
	for i, t := range texts {
		out[i] = netip.MustParsePrefix(t)
	}
	return out
}

// Slots is how many sandboxes one host can connect.
const Slots = 4096

// Network connects sandboxes of one agent. Safe for concurrent use.
type Network struct {
	prefix    string // of the names of our devices in the host
	resolvers []netip.Addr
	relay     *nameRelay // nil if sandboxes reach the name servers themselves
	forwards  bool       // see Forwards
	cfg       Config

	mu         sync.Mutex     // guards the two fields below, and serializes changes to the table
	ruleCounts map[string]int // installed rules by chain; nil after Close
	checked    uint32         // the generation of the host's rules in which ours were last found complete

	probing  sync.Mutex  // held during a probe; guards probeErr
	probed   atomic.Bool // probeErr is recent
	probeErr error
}

// Open installs the rules of cfg, in place of those that an earlier process of
// the same owner left. errs.Unsupported says what the host lacks.
func Open(cfg Config) (*Network, error) {
	servers, err := nameServers(os.DirFS("/"))
	if err != nil {
		return nil, err
	}
	return open(cfg, servers)
}

func open(cfg Config, servers []netip.AddrPort) (*Network, error) {
	for _, a := range cfg.Allow {
		if a.Addr().IsLoopback() || !a.Addr().Is4() {
			return nil, errs.E("network.open", errs.Invalid, "sandboxes cannot reach "+a.String(), nil).
				WithHint("let the service listen on an IPv4 address of the host that is not loopback")
		}
	}
	if cfg.Deny == nil {
		cfg.Deny = Private()
	}
	n := &Network{prefix: fmt.Sprintf("%s%04x", devices, crc32.ChecksumIEEE([]byte(cfg.Owner))&0xffff), cfg: cfg}
	if err := n.useNameServers(servers); err != nil {
		return nil, err
	}
	if err := n.install(cfg); err != nil {
		n.relay.close()
		return nil, errNoFirewall(err)
	}
	_ = n.setDockerException(true) // Check shows whether the host needs it
	var err error
	if n.forwards, err = enableForwarding(); err != nil {
		return nil, errs.E("network.open", errs.Unsupported, "cannot enable IP forwarding", errors.Join(err, n.Close()))
	}
	return n, nil
}

// enableForwarding reports whether the host's IPv4 forwarding was off.
func enableForwarding() (wasOff bool, _ error) {
	const file = "/proc/sys/net/ipv4/ip_forward"
	before, err := os.ReadFile(file)
	if err != nil || strings.TrimSpace(string(before)) == "1" {
		return false, err
	}
	return true, os.WriteFile(file, []byte("1"), 0)
}

func errNoFirewall(cause error) error {
	return errs.E("network.open", errs.Unsupported, "cannot install nftables rules", cause).
		WithHint("sandboxes need root and a kernel with nf_tables and nft_fib_inet")
}

// Forwards tells that Open turned on the host's IPv4 forwarding. It stays on:
// others may need it by the time the last sandbox ends.
func (n *Network) Forwards() bool { return n.forwards }

// devices begins the names of all sandboxes' devices on a host, of any agent.
const devices = "adsb"

func (n *Network) device(slot int) string { return fmt.Sprintf("%s%04x", n.prefix, slot) }

// Addresses returns both ends of a slot's link: the host's and the sandbox's.
func Addresses(slot int) (host, sandbox netip.Addr) {
	b := netip.MustParsePrefix(pool).Addr().As4()
	at := int(b[2])<<8 + 2*slot
	b[2], b[3] = byte(at>>8), byte(at)
	host = netip.AddrFrom4(b)
	return host, host.Next()
}

func linkAddr(a netip.Addr) *netlink.Addr {
	return &netlink.Addr{IPNet: &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(31, 32)}}
}

// Attach connects the network namespace open as ns, which has nothing but a
// loopback yet, at a slot below Slots that nobody else on this host uses.
func (n *Network) Attach(slot int, ns *os.File) error {
	if err := n.attach(slot, ns); err != nil {
		return errs.E("network.attach", errs.IO, "", errors.Join(err, n.Detach(slot)))
	}
	return nil
}

func (n *Network) attach(slot int, ns *os.File) error {
	if err := n.EnsureFirewall(); err != nil {
		return err
	}
	if err := n.Detach(slot); err != nil { // of a sandbox that has just ended
		return err
	}
	return n.connect(n.device(slot), slot, ns)
}

// connect gives a namespace a link to the host, with the addresses of a slot.
func (n *Network) connect(name string, slot int, ns *os.File) error {
	host, sandbox := Addresses(slot)
	inside, err := netlink.NewHandleAt(netns.NsHandle(ns.Fd()), unix.NETLINK_ROUTE)
	if err != nil {
		return err
	}
	defer inside.Close()
	veth := &netlink.Veth{LinkAttrs: netlink.NewLinkAttrs(), PeerName: "eth0", PeerNamespace: netlink.NsFd(int(ns.Fd()))}
	// udev replaces an address that the kernel has chosen, and the sandbox would then send to the old one.
	veth.Name, veth.HardwareAddr = name, append(net.HardwareAddr{0x02, 0xad}, host.AsSlice()...)
	if err := netlink.LinkAdd(veth); err != nil {
		return fmt.Errorf("add link: %w", err)
	}
	// No IPv6 on the link, and no packet with another sender's address. The firewall enforces both too, in case sysctl resets these.
	for file, value := range map[string]string{"ipv6/conf/" + name + "/disable_ipv6": "1", "ipv4/conf/" + name + "/rp_filter": "1"} {
		err := os.WriteFile(filepath.Join("/proc/sys/net", file), []byte(value), 0)
		if err != nil && !errors.Is(err, os.ErrNotExist) { // a host without IPv6
			return err
		}
	}
	if err := up(&netlink.Handle{}, name, host); err != nil {
		return err
	}
	if n.relay != nil {
		if err := netlink.AddrAdd(veth, &netlink.Addr{IPNet: netlink.NewIPNet(relayAddr.AsSlice()), Scope: unix.RT_SCOPE_LINK}); err != nil {
			return fmt.Errorf("address of the DNS relay: %w", err)
		}
	}
	if err := up(inside, "lo", netip.Addr{}); err != nil {
		return err
	}
	if err := up(inside, "eth0", sandbox); err != nil {
		return err
	}
	if err := inside.RouteAdd(&netlink.Route{Gw: host.AsSlice()}); err != nil {
		return fmt.Errorf("add route: %w", err)
	}
	return nil
}

// up gives a link its address, if any, and starts it.
func up(h *netlink.Handle, name string, addr netip.Addr) error {
	link, err := h.LinkByName(name)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	if addr.IsValid() {
		if err := h.AddrAdd(link, linkAddr(addr)); err != nil {
			return fmt.Errorf("address of %s: %w", name, err)
		}
	}
	if err := h.LinkSetUp(link); err != nil {
		return fmt.Errorf("start %s: %w", name, err)
	}
	return nil
}

// Detach takes a slot's link away; one that is gone is no error.
func (n *Network) Detach(slot int) error {
	link := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: n.device(slot)}}
	found, err := netlink.LinkByName(link.Name)
	if err == nil {
		err = netlink.LinkDel(found)
	}
	var missing netlink.LinkNotFoundError
	if err != nil && !errors.As(err, &missing) && !errors.Is(err, unix.ENODEV) {
		return errs.E("network.detach", errs.IO, link.Name, err)
	}
	return nil
}
