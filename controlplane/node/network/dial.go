package network

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"
)

// TenantDialer returns a dialer for connections that the host makes on behalf of
// a tenant. Like a sandbox, it reaches only public IPv4 addresses of other hosts,
// and allow. It checks after name resolution, so DNS and redirects cannot evade it.
func TenantDialer(allow []netip.AddrPort) *net.Dialer {
	return &net.Dialer{Timeout: 30 * time.Second, Control: func(_, address string, _ syscall.RawConn) error {
		to, err := netip.ParseAddrPort(address)
		if err != nil || slices.Contains(allow, to) {
			return err
		}
		own, err := net.InterfaceAddrs()
		if err != nil {
			return err
		}
		ip := to.Addr().Unmap()
		denied := !ip.Is4() ||
			slices.ContainsFunc(append(always(), Private()...), func(p netip.Prefix) bool { return p.Contains(ip) }) ||
			slices.ContainsFunc(own, func(a net.Addr) bool {
				n, ok := a.(*net.IPNet)
				return ok && n.IP.Equal(ip.AsSlice())
			})
		if denied {
			return fmt.Errorf("%s is local, private or not IPv4; ask the operator to allow it", to)
		}
		return nil
	}}
}
