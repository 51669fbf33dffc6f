package guest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strconv"
	"strings"
	"syscall"
	"time"

	"agentdrive/controlplane/guest/sockets"
	"agentdrive/internal/errs"
	"agentdrive/internal/relay"
)

// apiPorts lead back to this API; port 80 is reserved for the system.
var apiPorts = map[string]bool{"443": true, "8080": true}

const systemPort = "80"

// splitPort splits the escaped path "/port/3000/x" into "3000" and "/x". Any
// other path has no port.
func splitPort(path string) (port, rest string, err error) {
	after, ok := strings.CutPrefix(path, "/port/")
	if !ok {
		return "", path, nil
	}
	port, rest, _ = strings.Cut(after, "/")
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 || port[0] == '0' {
		return "", "", errs.E("port", errs.Invalid, fmt.Sprintf("'%s' is not a port", port), nil)
	}
	if port == systemPort {
		return "", "", errs.E("port", errs.Invalid, "port 80 is reserved for the system", nil).
			WithHint("use another port, such as 3000")
	}
	return port, "/" + rest, nil
}

// toPort returns r as it goes to a server in the sandbox. path is escaped and
// stays as the client wrote it.
func toPort(r *http.Request, port, path string) *http.Request {
	out := r.Clone(r.Context())
	plain, err := url.PathUnescape(path)
	if err != nil {
		plain = path // cannot be: it comes out of a parsed URL
	}
	out.URL.Scheme, out.URL.Host = "http", net.JoinHostPort("localhost", port)
	out.URL.Path, out.URL.RawPath = plain, path
	return out
}

// newPortProxy forwards requests, also those that become WebSockets, to the
// server that listens on the port of their URL, on the loopback or on the
// sandbox's own address.
func newPortProxy() http.Handler {
	return &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			// Development servers refuse hosts that they do not know.
			r.Out.Host = r.Out.URL.Host
			for name, values := range r.In.Header {
				if strings.HasPrefix(name, "X-Forwarded-") || name == "Forwarded" {
					r.Out.Header[name] = values // the gateway's word
				}
			}
		},
		Transport: &http.Transport{
			DialContext: dialPort, DisableCompression: true, MaxIdleConnsPerHost: 4,
			// Shorter than the delay of standby: servers close idle connections as they wake.
			IdleConnTimeout: 10 * time.Second,
		},
		FlushInterval: relay.FlushInterval, BufferPool: relay.Buffers{},
		ErrorHandler: func(w http.ResponseWriter, r *http.Request, err error) {
			if r.Context().Err() != nil {
				abortOn(err) // the client is gone
			}
			if errors.Is(err, syscall.ECONNRESET) {
				fail(w, errs.E("port", errs.Unavailable, "the server on port "+r.URL.Port()+" reset the connection", err).
					WithHint("check its log; if this happens in bursts of requests, raise its listen backlog"))
				return
			}
			fail(w, errs.E("port", errs.Unavailable, "no server is listening on port "+r.URL.Port(), err).
				WithHint("start one in the sandbox, and wait for it with waitForPorts"))
		},
	}
}

// dialPort tries the addresses at which a server of the sandbox may listen.
func dialPort(ctx context.Context, _, addr string) (net.Conn, error) {
	_, port, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, err
	}
	var dialer net.Dialer
	var failed error
	for _, host := range append([]string{"127.0.0.1", "::1"}, ownAddresses()...) {
		conn, err := dialer.DialContext(ctx, "tcp", net.JoinHostPort(host, port))
		if err == nil {
			return conn, nil
		}
		failed = errors.Join(failed, err)
	}
	return nil, failed
}

// listening returns the open TCP ports. gVisor does not list IPv6 sockets, which
// many servers use for both protocols, so there the wanted ports are also probed.
func (h *Handler) listening(ctx context.Context, wanted ...int) (map[int]bool, error) {
	open, err := sockets.Listening()
	if err != nil || !h.cfg.Work.GVisor {
		return open, err
	}
	for _, port := range wanted {
		if open[port] {
			continue
		}
		if conn, err := dialPort(ctx, "tcp", ":"+strconv.Itoa(port)); err == nil {
			open[port] = true
			conn.Close()
		}
	}
	return open, nil
}

// ownAddresses are those of the sandbox's network.
func ownAddresses() []string {
	addrs, err := net.InterfaceAddrs()
	if err != nil {
		return nil // the loopback is left
	}
	var out []string
	for _, a := range addrs {
		if n, ok := a.(*net.IPNet); ok && n.IP.IsGlobalUnicast() {
			out = append(out, n.IP.String())
		}
	}
	return out
}
