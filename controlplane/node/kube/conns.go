package kube

import (
	"crypto/tls"
	"net"
)

// podConn is a connection that ends with its pod. A lost node resets no connections, and
// they are pooled by workload, so requests for the workload's next pod would be sent there.
type podConn struct {
	*tls.Conn
	pods *pods
	to   *pod
}

func (p *pods) bind(conn *tls.Conn, to *pod) net.Conn {
	c := &podConn{conn, p, to}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.conns[c] = struct{}{}
	c.closeIfOrphaned()
	return c
}

// closeIfOrphaned needs c.pods.mu.
func (c *podConn) closeIfOrphaned() {
	if now := c.pods.byID[c.to.id]; now == nil || now.uid != c.to.uid {
		delete(c.pods.conns, c)
		c.NetConn().Close() // closing TLS could wait for the peer
	}
}

func (c *podConn) Close() error {
	c.pods.mu.Lock()
	delete(c.pods.conns, c)
	c.pods.mu.Unlock()
	return c.Conn.Close()
}
