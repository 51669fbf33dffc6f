// Package relay has the settings shared by the reverse proxies on the path of a request.
package relay

import (
	"sync"
	"time"
)

// FlushInterval lets the header and body of a short response share one write.
// httputil.ReverseProxy ignores it for streams, which it flushes at once.
const FlushInterval = 5 * time.Millisecond

type buffer = [32 << 10]byte

var pool = sync.Pool{New: func() any { return new(buffer) }}

// Buffers implements httputil.BufferPool.
type Buffers struct{}

// Get implements httputil.BufferPool.
func (Buffers) Get() []byte { return pool.Get().(*buffer)[:] }

// Put implements httputil.BufferPool.
func (Buffers) Put(b []byte) { pool.Put((*buffer)(b)) }
