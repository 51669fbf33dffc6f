package session

import (
	"net"
	"sync"
	"sync/atomic"
)

// traffic counts the bytes from each server. The zero value is ready for concurrent use.
type traffic struct {
	mu       sync.Mutex // leaf
	counters map[string]*atomic.Uint64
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

type countedConn struct {
	net.Conn
	received *atomic.Uint64
}

func (c countedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.received.Add(uint64(n))
	return n, err
}
