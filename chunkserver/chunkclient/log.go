package chunkclient

import (
	"context"
	"crypto/tls"
	"net"
	"syscall"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/chunkserver/internal/blocking"
)

const (
	// smallRecord fits a socket's buffer, so sending it does not wait for the server.
	smallRecord = 64 << 10
	// pollLimit covers a sync on a fast disk.
	pollLimit = time.Millisecond
)

func appendCall(g chunk.Grant, b chunk.Block) *call {
	req := chunkrpc.PutRequest{Grant: g, ID: b.ID, Owner: b.Owner, Sums: b.Sums}
	return &call{op: "chunk.append", kind: chunkrpc.Append, req: &req, payload: b.Data, reply: &chunkrpc.Empty{}, dst: []byte{}}
}

// Append is Put for a block of a write log; see chunk.CheckAppend. Only a server's grant
// stores markers. A server that is too old for write logs is errs.Unavailable.
func (c *Client) Append(ctx context.Context, g chunk.Grant, b chunk.Block) error {
	return c.data.do(ctx, appendCall(g, b))
}

// StartAppend begins an Append, and returns the function that finishes it. Usually it needs
// no goroutine, so a caller can reach several servers at once without a wake-up.
func (c *Client) StartAppend(timeout time.Duration, g chunk.Grant, b chunk.Block) (finish func() error) {
	deadline := time.Now().Add(timeout)
	ordinary := func() error {
		ctx, cancel := context.WithDeadline(context.Background(), deadline)
		defer cancel()
		return c.Append(ctx, g, b)
	}
	var x *lane
	if len(b.Data) <= smallRecord {
		x = c.data.takeForAppend()
	}
	if x == nil {
		done := make(chan error, 1)
		go func() { done <- ordinary() }()
		return func() error { return <-done }
	}
	request := appendCall(g, b)
	err := x.conn.SetWriteDeadline(deadline)
	if err == nil {
		err = x.send(request)
	}
	return func() error {
		whole := false
		deadline = time.Now().Add(timeout) // the caller may come much later
		if err == nil {
			err = x.conn.SetReadDeadline(deadline)
		}
		if err == nil {
			c.pollForReply(x.conn)
			whole, err = c.data.receive(x, request)
		}
		if whole && x.conn.SetDeadline(time.Time{}) == nil {
			c.data.keepForAppends(x)
			return err
		}
		x.conn.Close() // the server may have closed it while it was idle
		return ordinary()
	}
}

// takeForAppend returns the connection that is kept for appends, or an idle one that takes
// its place, or nil.
func (l *lanes) takeForAppend() (x *lane) {
	l.mu.Lock()
	x, l.appends = l.appends, nil
	l.mu.Unlock()
	if x != nil {
		return x
	}
	if x = l.takeIdle(); x != nil {
		x.conn = blocking.Convert(x.conn)
		x.in.Reset(x.conn)
	}
	return x
}

func (l *lanes) keepForAppends(x *lane) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ctx.Err() != nil || l.appends != nil {
		x.conn.Close() // as drop does
		return
	}
	l.appends = x
}

// pollForReply may wait briefly without sleeping, because a wake-up adds to a volume's flush.
func (c *Client) pollForReply(conn net.Conn) {
	if secured, ok := conn.(*tls.Conn); ok {
		conn = secured.NetConn()
	}
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return
	}
	// The caller's read reports a closed connection.
	if raw, err := socket.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { c.appendGate.AwaitReadable(int(fd), pollLimit) })
	}
}
