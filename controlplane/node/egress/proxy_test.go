package egress

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/internal/thread"
	"agentdrive/internal/testing/need"
)

// sandbox is a network namespace without a way out. Every destination of its
// proxy is an echo server on the host's loopback.
type sandbox struct {
	t     *testing.T
	ns    *os.File
	proxy *Proxy
	trust *x509.CertPool
}

func newSandbox(t *testing.T) *sandbox {
	need.Network(t)
	s := &sandbox{t: t, trust: x509.NewCertPool()}
	own, err := os.Open("/proc/self/ns/net")
	s.must(err)
	defer own.Close()
	s.must(thread.InNetwork(own, func() (err error) {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return err
		}
		if s.ns, err = os.Open("/proc/thread-self/ns/net"); err != nil {
			return err
		}
		return netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}})
	}))
	echo := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		fmt.Fprintf(w, "%s auth=[%s] body=[%s]", r.Host, r.Header.Get("Authorization"), body)
	})
	public, err := OpenAuthority(filepath.Join(t.TempDir(), "public"))
	s.must(err)
	plain, secure := httptest.NewServer(echo), httptest.NewUnstartedServer(echo)
	secure.TLS = &tls.Config{GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) { return public.issue(hello.ServerName) }}
	secure.StartTLS()
	s.proxy = &Proxy{Roots: x509.NewCertPool(), Dial: func(ctx context.Context, _, address string) (net.Conn, error) {
		to := plain
		if strings.HasSuffix(address, ":443") {
			to = secure
		}
		return new(net.Dialer).DialContext(ctx, "tcp", to.Listener.Addr().String())
	}}
	s.proxy.Authority, err = OpenAuthority(filepath.Join(t.TempDir(), "proxy"))
	s.must(err)
	s.proxy.Roots.AppendCertsFromPEM(public.PEM())
	s.trust.AppendCertsFromPEM(append(public.PEM(), s.proxy.Authority.PEM()...))
	t.Cleanup(func() { s.proxy.Remove("s"); plain.Close(); secure.Close(); s.ns.Close() })
	return s
}

func (s *sandbox) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *sandbox) dial(network, address string) (conn net.Conn, err error) {
	err = thread.InNetwork(s.ns, func() error {
		conn, err = net.Dial(network, address)
		return err
	})
	return conn, err
}

func (s *sandbox) resolves(network, host string) bool {
	resolver := net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) { return s.dial(network, "127.0.0.1:53") }}
	found, _ := resolver.LookupNetIP(s.t.Context(), "ip4", host+".")
	return len(found) == 1 && found[0].Unmap() == proxyAddr
}

// expect posts JSON straight to the proxy's address, as a program can that skips DNS.
func (s *sandbox) expect(url, body, want string, change ...func(*http.Request)) {
	s.t.Helper()
	req, err := http.NewRequest(http.MethodPost, url, strings.NewReader(body))
	s.must(err)
	req.Header.Set("Content-Type", "application/json")
	for _, f := range change {
		f(req)
	}
	client := http.Client{Timeout: time.Minute, Transport: &http.Transport{
		DisableKeepAlives: true, TLSClientConfig: &tls.Config{RootCAs: s.trust},
		DialContext: func(_ context.Context, _, address string) (net.Conn, error) {
			return s.dial("tcp", proxyAddr.String()+address[strings.LastIndex(address, ":"):])
		},
	}}
	got := []byte("no response")
	res, err := client.Do(req)
	if err == nil {
		defer res.Body.Close()
		got, err = io.ReadAll(res.Body)
	}
	if !strings.Contains(string(got), want) {
		s.t.Errorf("%s: got %.200q, %v; want %q", url, got, err, want)
	}
}

func TestFilter(t *testing.T) {
	s := newSandbox(t)
	s.must(s.proxy.Set("s", s.ns, &node.Egress{Allowed: []string{"*.good.test"}, Forbidden: []string{"bad.good.test"}}))
	for host, allowed := range map[string]bool{"a.b.good.test": true, "A.Good.test": true, "good.test": false, "notgood.test": false, "BAD.good.test": false} {
		if udp, tcp := s.resolves("udp", host), s.resolves("tcp", host); udp != allowed || tcp != allowed {
			t.Errorf("%s resolves over UDP: %v, over TCP: %v", host, udp, tcp)
		}
		plain, secure := "do not allow", "no response"
		if allowed {
			plain, secure = host+" auth=", host+" auth="
		}
		s.expect("http://"+host, "", plain)
		s.expect("https://"+host, "", secure)
	}

	open, err := s.dial("tcp", proxyAddr.String()+":443")
	s.must(err)
	defer open.Close()
	tunnel := tls.Client(open, &tls.Config{RootCAs: s.proxy.Roots, ServerName: "a.good.test"}) // not decrypted
	s.must(tunnel.Handshake())
	s.must(s.proxy.Set("s", s.ns, &node.Egress{Forbidden: []string{"*.good.test"}}))
	s.must(open.SetDeadline(time.Now().Add(time.Minute)))
	if _, err := tunnel.Read(make([]byte, 1)); err == nil || os.IsTimeout(err) {
		t.Errorf("a connection outlived its rules: %v", err)
	}
	s.expect("https://other.test", "", "other.test auth=")
	s.expect("http://a.good.test.", "", "do not allow")
	s.expect("http://203.0.113.1", "", "do not allow")
	s.must(s.proxy.Set("s", s.ns, nil))
	s.expect("http://other.test", "", "no response")
}

func TestInjection(t *testing.T) {
	s := newSandbox(t)
	s.must(s.proxy.Set("s", s.ns, &node.Egress{Bypass: []string{"direct.test"}, Routes: []node.EgressRoute{
		{
			Destinations: []string{"api.test"}, Secrets: map[string]string{"key": `s"1`},
			Headers: map[string]string{"authorization": "Bearer {{SECRET:key}}"}, Body: map[string]string{"key": "{{SECRET:key}}"},
		},
		{Destinations: []string{"*"}, Headers: map[string]string{"Authorization": "plain"}},
	}}))
	own := func(r *http.Request) { r.Header.Set("Authorization", "own {{SECRET:key}}") }
	s.expect("https://api.test", `{"n": 12345678901234567890} `, `auth=[Bearer s"1] body=[{"n": 12345678901234567890,"key":"s\"1"}]`)
	s.expect("https://api.test", `{}`, `body=[{"key":"s\"1"}]`)
	s.expect("https://api.test", `{"key": null}`, `auth=[own s"1] body=[{"key": null}]`, own)
	s.expect("https://api.test", `["{{SECRET:key}}"]`, `body=[["s\"1"]]`)
	s.expect("https://other.test", `"{{SECRET:key}}"`, `auth=[own {{SECRET:key}}] body=["{{SECRET:key}}"]`, own)
	s.expect("http://other.test", "", "auth=[plain]")
	s.expect("https://direct.test", "", "auth=[]")
	s.expect("http://api.test", "", "use https")
	s.expect("https://api.test", "", "differs", func(r *http.Request) { r.Host = "other.test" })
	s.expect("https://api.test", strings.Repeat(" ", maxRewrittenBody+1), "limited to 16 MiB")
	s.proxy.Remove("s")
	s.proxy = &Proxy{Authority: s.proxy.Authority, Dial: s.proxy.Dial, Roots: x509.NewCertPool()}
	s.must(s.proxy.Set("s", s.ns, &node.Egress{Routes: []node.EgressRoute{{Destinations: []string{"api.test"}}}}))
	s.expect("https://api.test", "", "unknown authority")
}
