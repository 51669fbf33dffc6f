package rpc

import (
	"context"
	"net"
	"os"
	"runtime"

	"agentdrive/internal/errs"
	"agentdrive/internal/sys"
)

// localBuffer is the send buffer of a Unix socket, in bytes. The larger it is, the less
// often the two ends wait for each other. The kernel may allow less.
const localBuffer = 1 << 20

// localName is the name of the unix socket beside the TCP socket at an address, ""
// if other hosts can reach that. Names are those of the network namespace, as
// ports are, and end with their socket.
func localName(address string) string {
	host, port, err := net.SplitHostPort(address)
	if ip := net.ParseIP(host); err == nil && ip.IsLoopback() && runtime.GOOS == "linux" { // only Linux has abstract sockets
		return "@agentdrive/" + net.JoinHostPort(ip.String(), port)
	}
	return ""
}

// ListenLocal listens on a unix socket beside the TCP listener at addr. Dial prefers
// that socket, which costs less than half as much for each byte. If other hosts can
// reach addr there is no such socket, and ListenLocal returns nil without an error.
func (t TCP) ListenLocal(addr string) (net.Listener, error) {
	name := localName(addr)
	if name == "" {
		return nil, nil
	}
	lis, err := net.ListenUnix("unix", &net.UnixAddr{Name: name, Net: "unix"})
	if err != nil {
		return nil, listenError(name, err)
	}
	return localListener{lis}, nil
}

type localListener struct{ *net.UnixListener }

// Accept implements net.Listener.
func (l localListener) Accept() (net.Conn, error) {
	conn, err := l.AcceptUnix()
	if err != nil {
		return nil, err
	}
	if err := conn.SetWriteBuffer(localBuffer); err != nil {
		conn.Close() // the reason is err
		return nil, err
	}
	return conn, nil
}

// dialLocal connects to the unix socket beside a TCP address. An error means that
// there is none, or not one of somebody whom we trust.
func dialLocal(ctx context.Context, name string) (net.Conn, error) {
	var d net.Dialer
	c, err := d.DialContext(ctx, "unix", name)
	if err != nil {
		return nil, err
	}
	conn := c.(*net.UnixConn)
	if err = listenerTrusted(conn); err == nil {
		err = conn.SetWriteBuffer(localBuffer)
	}
	if err != nil {
		conn.Close() // the reason is err
		return nil, err
	}
	return conn, nil
}

// listenerTrusted checks who listens: anybody can take a name that is free.
func listenerTrusted(conn *net.UnixConn) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	var uid uint32
	var cerr error
	if err := raw.Control(func(fd uintptr) {
		uid, cerr = sys.PeerUID(int(fd))
	}); err != nil {
		return err
	}
	if cerr != nil {
		return cerr
	}
	if uid != 0 && int(uid) != os.Geteuid() {
		return errs.E("rpc.dial", errs.Refused, "the socket belongs to another user", nil)
	}
	return nil
}
