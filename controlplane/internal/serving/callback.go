package serving

import (
	"bytes"
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"syscall"
	"time"
)

const callbackTimeout = 30 * time.Second

// specialRanges are not public, or embed an IPv4 address that may not be.
var specialRanges = []string{"0.0.0.0/8", "100.64.0.0/10", "192.0.0.0/24", "198.18.0.0/15", "240.0.0.0/4", "2001::/32", "2002::/16"}

// callbackPolicy lists the local and private addresses that the operator allows.
type callbackPolicy []netip.AddrPort

func (allowed callbackPolicy) check(to netip.AddrPort) error {
	ip := to.Addr().Unmap().WithZone("")
	if slices.Contains(allowed, netip.AddrPortFrom(ip, to.Port())) {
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
		return invalid("callbackUrl leads to %s, a local or private address; use a public one, or ask the operator to allow it", to)
	}
	return nil
}

func (allowed callbackPolicy) checkURL(text string) error {
	u, err := url.Parse(text)
	if err != nil || u.Hostname() == "" || u.User != nil || u.Scheme != "http" && u.Scheme != "https" {
		return invalid("callbackUrl must be an http or https URL without a user name")
	}
	if ip, err := netip.ParseAddr(u.Hostname()); err == nil {
		port, err := net.LookupPort("tcp", cmp.Or(u.Port(), u.Scheme))
		if err != nil {
			return invalid("callbackUrl has an invalid port")
		}
		return allowed.check(netip.AddrPortFrom(ip, uint16(port)))
	}
	return nil
}

// transport checks each address after name resolution. It uses no
// proxy and follows no redirect.
func (allowed callbackPolicy) transport() http.RoundTripper {
	dialer := net.Dialer{Control: func(_, address string, _ syscall.RawConn) error {
		to, err := netip.ParseAddrPort(address)
		if err != nil {
			return err
		}
		return allowed.check(to)
	}}
	return &http.Transport{DialContext: dialer.DialContext, DisableKeepAlives: true}
}

func (q *queue) sendCallback(ctx context.Context, r *queued) error {
	secret, err := q.callbackSecret(r.Spec.Workspace, r.Spec.Config)
	if err != nil {
		return err
	}
	now, res := time.Now().Unix(), r.Status.Response
	body, err := json.Marshal(map[string]any{"status_code": res.Status, "response_body": string(res.Body), "response_length": res.Length, "timestamp": now})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, callbackTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, r.Spec.Config.CallbackURL, bytes.NewReader(body))
	if err != nil {
		return err
	}
	mac := hmac.New(sha256.New, []byte(secret))
	mac.Write(body)
	req.Header = http.Header{
		"Content-Type": {"application/json"}, requestIDHeader: {r.Name},
		"X-Blaxel-Signature": {fmt.Sprintf("sha256=%x", mac.Sum(nil))}, "X-Blaxel-Timestamp": {strconv.FormatInt(now, 10)},
	}
	reply, err := q.callbacks.RoundTrip(req)
	if err != nil {
		return err
	}
	defer reply.Body.Close()
	if reply.StatusCode/100 != 2 {
		return fmt.Errorf("status %d", reply.StatusCode)
	}
	return nil
}
