package proxy

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
)

// Network is an rpc.Network whose connections go through a proxy.
type Network struct {
	addr string
	dial func(context.Context) (net.Conn, error)
}

var _ rpc.Network = (*Network)(nil)

// NewNetwork returns the network behind the proxy at addr. It sends nothing.
func NewNetwork(addr string) (*Network, error) {
	dial, err := dialer(addr)
	return &Network{addr, dial}, err
}

// ProxyAddress returns the address given to NewNetwork.
func (n *Network) ProxyAddress() string { return n.addr }

// Listen implements rpc.Network.
func (n *Network) Listen(string) (net.Listener, error) {
	return nil, errs.E("proxy", errs.Unsupported, "cannot listen through a proxy", nil)
}

// Dial implements rpc.Network.
func (n *Network) Dial(ctx context.Context, addr string) (net.Conn, error) {
	conn, _, err := n.request(ctx, &http.Request{Method: http.MethodConnect, URL: &url.URL{Opaque: addr}, Host: addr})
	if err != nil {
		return nil, err
	}
	return tunnel{conn}, nil
}

// Servers returns the addresses of the metadata servers.
func (n *Network) Servers(ctx context.Context) ([]string, error) {
	conn, body, err := n.request(ctx, &http.Request{Method: http.MethodGet, URL: &url.URL{Path: serversPath}, Host: "agentdrive"})
	if err != nil {
		return nil, err
	}
	conn.Close()
	var servers []string
	if err := json.Unmarshal(body, &servers); err != nil {
		return nil, errs.E("proxy", errs.Corrupt, "server list from "+n.addr, err)
	}
	return servers, nil
}

// request returns the connection after a successful response, and the response's body.
func (n *Network) request(ctx context.Context, req *http.Request) (_ net.Conn, body []byte, err error) {
	conn, err := n.dial(ctx)
	if err != nil {
		return nil, nil, err
	}
	stop := context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })
	var resp *http.Response
	if err = req.Write(conn); err == nil {
		// Nothing is read ahead: in a tunnel, the client speaks first.
		resp, err = http.ReadResponse(bufio.NewReader(io.LimitReader(conn, 1<<20)), req)
	}
	if err == nil && (req.Method != http.MethodConnect || resp.StatusCode != http.StatusOK) {
		body, err = io.ReadAll(resp.Body)
	}
	if !stop() {
		err = ctx.Err()
	}
	switch {
	case err != nil:
		err = errs.E("proxy", errs.Unavailable, "no answer from the proxy at "+n.addr, err)
	case resp.Header.Get("Server") != serverName:
		err = errs.E("proxy", errs.Mismatch, n.addr+" is not an Agent Drive proxy", nil).
			WithHint("use the --listen address of `agentdrive proxy`; servers are named with --servers")
	case resp.StatusCode != http.StatusOK:
		err = errs.E("proxy", errs.Unavailable, n.addr+": "+strings.TrimSpace(string(body)), nil)
	default:
		return conn, body, nil
	}
	conn.Close()
	return nil, nil, err
}

// tunnel is a connection to a server.
type tunnel struct{ net.Conn }

// RemoteAddr is never local, even if the proxy is, so that rpc.Secured uses TLS.
func (tunnel) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4zero} }
