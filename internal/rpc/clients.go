package rpc

import (
	"errors"
	"sync"

	"google.golang.org/grpc"
)

// Clients keeps one gRPC connection for each address. Safe for concurrent use.
type Clients struct {
	network   Network
	errClosed error

	mu    sync.Mutex                  // leaf
	conns map[string]*grpc.ClientConn // nil after Close
}

// NewClients returns an empty set. After Close, Get fails with errClosed, so that a call that
// is still in flight leaves no connection behind.
func NewClients(network Network, errClosed error) *Clients {
	return &Clients{network: network, errClosed: errClosed, conns: map[string]*grpc.ClientConn{}}
}

// Get returns the connection to addr, which connects when it is first used.
func (c *Clients) Get(addr string) (*grpc.ClientConn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conns == nil {
		return nil, c.errClosed
	}
	if conn := c.conns[addr]; conn != nil {
		return conn, nil
	}
	conn, err := NewClient(c.network, addr)
	if err == nil {
		c.conns[addr] = conn
	}
	return conn, err
}

// Close closes all connections, which breaks their streams. It can be called again.
func (c *Clients) Close() (err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, conn := range c.conns {
		err = errors.Join(err, conn.Close())
	}
	c.conns = nil
	return err
}
