package session

import (
	"net"
	"slices"
	"sync"
	"sync/atomic"
)

// traffic keeps the open connections, and counts the bytes from each server. The zero value is ready for concurrent use.
type traffic struct {
	mu       sync.Mutex // leaf
	counters map[string]*atomic.Uint64
	conns    sync.Map // the address of each open *countedConn
}

func (t *traffic) counter(address string) *atomic.Uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.counters == nil {
		t.counters = map[string]*atomic.Uint64{}
	}
	if t.counters[address] == nil {
		t.counters[address] = new(atomic.Uint64)
	}
	return t.counters[address]
}

// Received implements fuseclient.TunnelNetwork.
func (t *traffic) Received(address string) uint64 { return t.counter(address).Load() }

func (t *traffic) track(conn net.Conn, address string) net.Conn {
	c := &countedConn{conn, t, t.counter(address)}
	t.conns.Store(c, address)
	return c
}

func (t *traffic) closeConns(addresses []string) {
	for conn, address := range t.conns.Range {
		if slices.Contains(addresses, address.(string)) {
			go conn.(*countedConn).Close() // TLS waits for a silent peer
		}
	}
}

type countedConn struct {
	net.Conn
	owner    *traffic
	received *atomic.Uint64
}

func (c *countedConn) Close() error {
	c.owner.conns.Delete(c)
	return c.Conn.Close()
}

func (c *countedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.received.Add(uint64(n))
	return n, err
}
