package guest

import (
	"context"
	"errors"
	"io"
	"net"

	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
)

// Door is a listener in the sandbox that forwards connections to an outside address.
type Door struct {
	Listen string // TCP address in the sandbox
	Socket string // where connections to it are passed on
	// Address is a TCP address to use instead of Socket.
	Address string
}

// open lets connections through until ctx ends.
func (d Door) open(ctx context.Context) error {
	l, err := net.Listen("tcp", d.Listen)
	if errors.Is(err, unix.EADDRNOTAVAIL) {
		return nil // there is no loopback: the host has no network for sandboxes, and says so
	}
	if err != nil {
		return errs.E("guest.door", errs.Unavailable, "", err)
	}
	context.AfterFunc(ctx, func() { l.Close() })
	go func() {
		for {
			in, err := l.Accept()
			if ctx.Err() != nil {
				return
			}
			if err == nil { // otherwise the client has gone again
				go d.pass(in.(*net.TCPConn))
			}
		}
	}()
	return nil
}

// pass joins a connection with one to the socket. If nobody listens there the
// client sees its connection end, as with any server that is being restarted.
func (d Door) pass(in *net.TCPConn) {
	defer in.Close()
	dialer, network, address := new(net.Dialer), "unix", d.Socket
	if d.Address != "" {
		dialer, network, address = rpc.PeerDialer(), "tcp", d.Address
	}
	c, err := dialer.Dial(network, address)
	if err != nil {
		return
	}
	out := c.(interface {
		net.Conn
		CloseWrite() error
	})
	defer out.Close()
	sent := make(chan struct{})
	go func() {
		defer close(sent)
		_, _ = io.Copy(out, in) // either end may go at any time; the other one hears of it
		_ = out.CloseWrite()
	}()
	_, _ = io.Copy(in, out)
	_ = in.CloseWrite()
	<-sent
}
