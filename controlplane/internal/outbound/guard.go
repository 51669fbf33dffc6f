// Package outbound is for requests that the control plane sends to addresses
// that users chose: callbacks, model providers and collectors.
package outbound

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"syscall"
	"time"

	"agentdrive/internal/errs"
)

// specialRanges are not public, or embed an IPv4 address that may not be.
var specialRanges = []string{
	"0.0.0.0/8", "100.64.0.0/10", "192.0.0.0/24", "198.18.0.0/15", "240.0.0.0/4", "2001::/32", "2002::/16",
	"168.63.129.16/32", // Azure's host endpoint
}

// Guard admits public addresses, and the local and private ones that the operator allows.
type Guard struct {
	Allowed []netip.AddrPort
	Field   string // names the URL in errors
}

func (g Guard) invalid(format string, args ...any) error {
	return errs.E("", errs.Invalid, g.Field+" "+fmt.Sprintf(format, args...), nil)
}

func (g Guard) check(to netip.AddrPort) error {
	ip := to.Addr().Unmap().WithZone("")
	if slices.Contains(g.Allowed, netip.AddrPortFrom(ip, to.Port())) {
		return nil
	}
	own, err := net.InterfaceAddrs()
	if err != nil {
		return err
	}
	public := ip.IsGlobalUnicast() && !ip.IsPrivate() && (ip.Is4() || netip.MustParsePrefix("2000::/3").Contains(ip))
	for _, prefix := range specialRanges {
		public = public && !netip.MustParsePrefix(prefix).Contains(ip)
	}
	for _, addr := range own {
		if subnet, ok := addr.(*net.IPNet); ok && subnet.Contains(ip.AsSlice()) {
			public = false
		}
	}
	if !public {
		return g.invalid("leads to %s, a local or private address; use a public one, or ask the operator to allow it in builds.json", to)
	}
	return nil
}

// CheckURL checks what can be known without name resolution.
func (g Guard) CheckURL(text string) error {
	u, err := url.Parse(text)
	if err != nil || u.Hostname() == "" || u.User != nil || u.Scheme != "http" && u.Scheme != "https" {
		return g.invalid("must be an http or https URL without a user name")
	}
	if ip, err := netip.ParseAddr(u.Hostname()); err == nil {
		port, err := net.LookupPort("tcp", cmp.Or(u.Port(), u.Scheme))
		if err != nil {
			return g.invalid("has an invalid port")
		}
		return g.check(netip.AddrPortFrom(ip, uint16(port)))
	}
	return nil
}

// Transport checks each address after name resolution, and uses no proxy. A nil
// roots means the system's.
func (g Guard) Transport(roots *x509.CertPool) *http.Transport {
	dialer := net.Dialer{Timeout: 10 * time.Second, Control: func(_, address string, _ syscall.RawConn) error {
		to, err := netip.ParseAddrPort(address)
		if err != nil {
			return err
		}
		return g.check(to)
	}}
	return &http.Transport{
		DialContext: dialer.DialContext, TLSClientConfig: &tls.Config{RootCAs: roots}, TLSHandshakeTimeout: 10 * time.Second,
		ForceAttemptHTTP2: true, HTTP2: &http.HTTP2Config{SendPingTimeout: 30 * time.Second},
		MaxIdleConnsPerHost: 256, IdleConnTimeout: 90 * time.Second,
	}
}
