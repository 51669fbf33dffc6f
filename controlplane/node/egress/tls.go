package egress

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"sync"
	"time"
)

const helloTimeout = 30 * time.Second

// serveTLS decrypts the connections to a route, and tunnels the other permitted ones.
func (g *gate) serveTLS(l net.Listener) {
	decrypted := &connQueue{Listener: l, ctx: g.ctx, conns: make(chan net.Conn)}
	go g.serveHTTP(decrypted)
	g.accept(l, func(conn net.Conn) {
		host, hello := readServerName(conn)
		closed := make(chan struct{})
		client := &replayConn{conn, io.MultiReader(bytes.NewReader(hello), conn), sync.OnceFunc(func() { close(closed) })}
		switch {
		case !g.permits(host):
		case g.route(host) == nil:
			g.tunnel(client, func(ctx context.Context) (net.Conn, error) { return g.dial(ctx, "tcp4", net.JoinHostPort(host, "443")) })
		default:
			config := &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return g.Authority.issue(host) }}
			select {
			case decrypted.conns <- tls.Server(client, config):
				<-closed
			case <-g.ctx.Done():
			}
		}
	})
}

// readServerName returns the name in a TLS ClientHello, or "", and the bytes it has read.
func readServerName(conn net.Conn) (host string, hello []byte) {
	_ = conn.SetReadDeadline(time.Now().Add(helloTimeout)) // fails only if the read does too
	defer conn.SetReadDeadline(time.Time{})
	var read bytes.Buffer
	_ = tls.Server(silentConn{conn, io.TeeReader(conn, &read)}, &tls.Config{
		GetConfigForClient: func(info *tls.ClientHelloInfo) (*tls.Config, error) {
			host = normalize(info.ServerName)
			return nil, errors.ErrUnsupported // ends the handshake
		},
	}).Handshake()
	return host, read.Bytes()
}

func (g *gate) tunnel(client net.Conn, dial func(context.Context) (net.Conn, error)) {
	server, err := dial(g.ctx)
	if err != nil {
		return
	}
	defer server.Close()
	defer context.AfterFunc(g.ctx, func() { server.Close() })()
	go func() {
		_, _ = io.Copy(server, client) // either side may close at any time
		if half, ok := server.(*net.TCPConn); ok {
			_ = half.CloseWrite()
		}
	}()
	_, _ = io.Copy(client, server)
}

// silentConn reads from r and writes nothing.
type silentConn struct {
	net.Conn
	r io.Reader
}

func (c silentConn) Read(p []byte) (int, error) { return c.r.Read(p) }
func (c silentConn) Write([]byte) (int, error)  { return 0, io.ErrClosedPipe }

// replayConn reads from r, and reports when it is closed.
type replayConn struct {
	net.Conn
	r       io.Reader
	onClose func()
}

func (c *replayConn) Read(p []byte) (int, error) { return c.r.Read(p) }

func (c *replayConn) Close() error {
	c.onClose()
	return c.Conn.Close()
}

// connQueue hands connections to an http.Server.
type connQueue struct {
	net.Listener
	ctx   context.Context
	conns chan net.Conn
}

func (q *connQueue) Accept() (net.Conn, error) {
	select {
	case conn := <-q.conns:
		return conn, nil
	case <-q.ctx.Done():
		return nil, net.ErrClosed
	}
}
