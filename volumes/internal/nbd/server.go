// Package nbd serves one device by the Network Block Device protocol: fixed
// newstyle negotiation, simple and structured replies, flush, FUA, trim, write zeroes
// and block status.
// All connections share the device's cache, so a flush on one covers them all.
package nbd

import (
	"bufio"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"sync"

	"golang.org/x/sync/semaphore"

	"agentdrive/volumes"
)

const (
	// maxPayload is the longest read or write, the protocol's default limit.
	maxPayload = 32 << 20
	// maxInFlight bounds the memory of one connection's requests, each of which
	// counts as at least minWeight.
	maxInFlight = maxPayload
	minWeight   = 256 << 10
)

// Export is a device under a name. Clients may also use the empty name.
type Export struct {
	Name     string
	Device   volumes.Device
	ReadOnly bool
	Log      *slog.Logger
}

// Serve accepts clients until ctx ends, then closes the listener and all
// connections and waits for their requests.
func (e *Export) Serve(ctx context.Context, listener net.Listener) error {
	var clients sync.WaitGroup
	defer clients.Wait()
	defer context.AfterFunc(ctx, func() { listener.Close() })()
	for {
		conn, err := listener.Accept()
		if err != nil {
			if ctx.Err() != nil {
				return nil
			}
			return err
		}
		clients.Go(func() {
			defer conn.Close()
			defer context.AfterFunc(ctx, func() { conn.Close() })()
			if err := e.serveConn(ctx, conn, conn); err != nil && !errors.Is(err, io.EOF) && ctx.Err() == nil {
				e.Log.Warn("NBD connection failed", "err", err)
			}
		})
	}
}

// connection is one client.
type connection struct {
	*Export
	in     *bufio.Reader
	memory *semaphore.Weighted

	structured bool         // the client asked for structured replies
	sparse     SparseDevice // set if the client selected base:allocation

	outMu sync.Mutex // keeps replies whole; leaf
	out   io.Writer
}

func (e *Export) serveConn(ctx context.Context, in io.Reader, out io.Writer) error {
	c := &connection{Export: e, in: bufio.NewReader(in), out: out, memory: semaphore.NewWeighted(maxInFlight)}
	if err := c.negotiate(); err != nil {
		return err
	}
	return c.transmit(ctx)
}

func (c *connection) send(parts ...[]byte) error {
	c.outMu.Lock()
	defer c.outMu.Unlock()
	buffers := net.Buffers(parts)
	_, err := buffers.WriteTo(c.out)
	return err
}
