package setup

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"agentdrive/internal/errs"
)

const defaultPort = 7001

// Host is a name or an IP address, and the port of its metadata server. Its chunk server has the next port.
type Host struct {
	Name string
	Port int
}

func (h Host) metaAddress() string  { return net.JoinHostPort(h.Name, strconv.Itoa(h.Port)) }
func (h Host) chunkAddress() string { return net.JoinHostPort(h.Name, strconv.Itoa(h.Port+1)) }

// String leaves out the default port.
func (h Host) String() string {
	if h.Port == defaultPort {
		return h.Name
	}
	return h.metaAddress()
}

func (h Host) firewallHint() string {
	return fmt.Sprintf("allow TCP ports %d and %d between the hosts in their firewalls", h.Port, h.Port+1)
}

var hostName = regexp.MustCompile(`^\w[\w.-]*$`)

// ParseHosts reads a list of HOST or HOST:PORT. It sorts the list, so that all hosts give each other the same IDs.
func ParseHosts(flag, text string) (hosts []Host, _ error) {
	isSeparator := func(r rune) bool { return r == ',' || r == '\ufeff' || unicode.IsSpace(r) }
	for _, entry := range strings.FieldsFunc(strings.ToLower(text), isSeparator) {
		name, port, err := net.SplitHostPort(entry)
		if err != nil {
			name, port = strings.Trim(entry, "[]"), strconv.Itoa(defaultPort)
		}
		ip, err := netip.ParseAddr(name)
		if err == nil {
			name = ip.String()
		}
		h := Host{Name: name}
		h.Port, _ = strconv.Atoi(port) // 0 is refused below
		switch {
		case !ip.IsValid() && !hostName.MatchString(name) || ip.IsUnspecified() || h.Port < 1 || h.Port > 65534:
			return nil, refuse(errs.Usage, fmt.Sprintf("%s contains %q, but each entry must be HOST or HOST:PORT", flag, entry), "for example 10.0.0.1 or host1")
		case ip.IsLoopback() || name == "localhost":
			return nil, refuse(errs.Usage, fmt.Sprintf("%s contains %s, which other hosts cannot reach", flag, name),
				"use the host's address in the network; for a cluster that stays on one host, run `systemctl enable --now agentdrive`")
		case slices.ContainsFunc(hosts, func(other Host) bool { return other.Name == name }):
			return nil, refuse(errs.Usage, fmt.Sprintf("%s lists %s twice", flag, name), "list each host once")
		}
		hosts = append(hosts, h)
	}
	if len(hosts) == 0 {
		return nil, refuse(errs.Usage, flag+" is empty", "for example 10.0.0.1 or host1")
	}
	slices.SortFunc(hosts, func(a, b Host) int { return strings.Compare(a.Name, b.Name) })
	return hosts, nil
}

func joinHosts(hosts []Host) string {
	var names []string
	for _, h := range hosts {
		names = append(names, h.String())
	}
	return strings.Join(names, ", ")
}

func metaAddresses(hosts []Host) (list []string) {
	for _, h := range hosts {
		list = append(list, h.metaAddress())
	}
	return list
}

// localHost is this host's entry in a list.
type localHost struct {
	Host
	// onlyLoopback: the name leads to a loopback address here, as Debian's /etc/hosts has it for a host's own name.
	onlyLoopback bool
}

// listenAddress is where the server with the given address listens.
func (h localHost) listenAddress(address string) string {
	if h.onlyLoopback {
		return strings.TrimPrefix(address, h.Name)
	}
	return address
}

func interfaceAddresses() (list []netip.Addr, _ error) {
	addresses, err := net.InterfaceAddrs()
	for _, address := range addresses {
		if prefix, err := netip.ParsePrefix(address.String()); err == nil && prefix.Addr().IsGlobalUnicast() {
			list = append(list, prefix.Addr())
		}
	}
	return list, err
}

// findLocal returns the one host that has one of the addresses in own.
func findLocal(ctx context.Context, hosts []Host, own []netip.Addr) (local localHost, _ error) {
	for _, h := range hosts {
		ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", h.Name)
		if err != nil {
			return local, errs.E("", errs.NotExist, "cannot resolve "+h.Name, err).WithHint("correct the name, add it to DNS or /etc/hosts, or use IP addresses")
		}
		loopback := slices.ContainsFunc(ips, netip.Addr.IsLoopback)
		if !loopback && !slices.ContainsFunc(ips, func(ip netip.Addr) bool { return slices.Contains(own, ip.Unmap()) }) {
			continue
		}
		if local.Name != "" {
			return local, refuse(errs.Usage, fmt.Sprintf("%s and %s are both this host", local.Host, h), "list each host once")
		}
		local = localHost{h, loopback}
	}
	if local.Name == "" {
		return local, refuse(errs.Usage, fmt.Sprintf("this host has the addresses %v, and is not one of %s", own, joinHosts(hosts)),
			"list it by one of its addresses; to add it to a running cluster use --join, and to only mount drives add --mount-only")
	}
	return local, nil
}

// hostTowards returns this host by the address from which it reaches a server. It sends nothing.
func hostTowards(server string) (Host, error) {
	conn, err := net.Dial("udp", server)
	if err != nil {
		return Host{}, errs.E("", errs.Unavailable, "", err).WithHint("name this host with --address")
	}
	defer conn.Close()
	ip := conn.LocalAddr().(*net.UDPAddr).IP
	if ip.IsLoopback() {
		return Host{}, refuse(errs.Usage, server+" is this host", "pass another host of the cluster to --join")
	}
	return Host{ip.String(), defaultPort}, nil
}
