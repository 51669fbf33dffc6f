package rpc

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/errs"
	"agentdrive/internal/sys"
)

// TCP is the real Network: TCP with TCP_NODELAY and keepalive, and unix
// sockets. The zero value is ready.
type TCP struct {
	// UnixMode is the mode of a unix socket that Listen creates. Default
	// 0600. Whoever must not even connect belongs outside the socket's
	// directory: between bind and chmod the umask decides.
	UnixMode fs.FileMode
}

var _ Network = TCP{}

// keepAlive finds a dead peer of an idle connection after 15 + 3 * 5 seconds,
// two lease periods.
func keepAlive() net.KeepAliveConfig {
	return net.KeepAliveConfig{Enable: true, Idle: 15 * time.Second, Interval: 5 * time.Second, Count: 3}
}

// silence is how long a peer may leave what it was sent unacknowledged: while
// something is on its way there are no keepalives.
const silence = 15 * time.Second

// longestPause is the longest between two attempts to send something again.
const longestPause = time.Second

// tune sets what connections do when the network fails. By itself the kernel doubles
// the pause between attempts each time, so that a cut of some seconds is felt for as
// long again after it has healed: by the next leader, say, who was cut off before.
func tune(network, _ string, raw syscall.RawConn) error {
	if network == "unix" {
		return nil
	}
	var serr error
	err := raw.Control(func(fd uintptr) {
		serr = errors.Join(sys.SetUserTimeout(int(fd), silence), sys.LimitRetransmitPause(int(fd), longestPause))
	})
	return errors.Join(err, serr)
}

// Listen implements Network.
func (t TCP) Listen(addr string) (net.Listener, error) {
	network, address, err := SplitAddr(addr)
	if err != nil {
		return nil, err
	}
	if network == "unix" {
		return t.listenUnix(addr, address)
	}
	lc := net.ListenConfig{KeepAliveConfig: keepAlive(), Control: tune} // accepted connections inherit it
	lis, err := lc.Listen(context.Background(), network, address)
	if err != nil {
		return nil, listenError(addr, err)
	}
	return lis, nil // Go sets TCP_NODELAY on accepted connections
}

// Dial implements Network.
func (t TCP) Dial(ctx context.Context, addr string) (net.Conn, error) {
	network, address, err := SplitAddr(addr)
	if err != nil {
		return nil, err
	}
	if name := localName(address); name != "" && network == "tcp" {
		if conn, err := dialLocal(ctx, name); err == nil {
			return conn, nil
		}
	}
	d := net.Dialer{KeepAliveConfig: keepAlive(), Control: tune}
	conn, err := d.DialContext(ctx, network, address)
	if err != nil {
		return nil, dialError(ctx, addr, err)
	}
	return conn, nil // Go sets TCP_NODELAY
}

// listenUnix binds path, replacing a socket file that nobody listens on.
//
// Looking, removing and binding are one step under a lock on path+".lock":
// otherwise of two servers started together the second could remove the
// socket that the first has just bound. The lock file stays; removing it
// would bring the race back.
func (t TCP) listenUnix(addr, path string) (net.Listener, error) {
	lock, err := lockfile.Block(path+".lock", os.O_CREATE|os.O_RDWR)
	if err != nil {
		return nil, listenError(addr, err)
	}
	defer lock.Close() // closing releases the lock; nothing was written
	if err := removeStale(addr, path); err != nil {
		return nil, err
	}
	lis, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		return nil, listenError(addr, err)
	}
	mode := t.UnixMode
	if mode == 0 {
		mode = 0o600
	}
	if err := os.Chmod(path, mode); err != nil {
		return nil, errors.Join(listenError(addr, err), lis.Close())
	}
	return unixListener{UnixListener: lis, addr: Addr(addr)}, nil
}

// removeStale removes the socket file at path when a connection to it is
// refused. Anything else that stands there is left alone and reported.
func removeStale(addr, path string) error {
	fi, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return listenError(addr, err)
	}
	if fi.Mode().Type() != fs.ModeSocket {
		return errs.E("rpc.listen", errs.Busy, fmt.Sprintf("%s: a file that is not a socket is in the way", addr), nil).
			WithHint("move the file away, or choose another address with --listen")
	}
	conn, err := net.DialTimeout("unix", path, time.Second)
	switch {
	case err == nil:
		return errors.Join(busyError(addr, nil), conn.Close())
	case errors.Is(err, unix.ECONNREFUSED):
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return listenError(addr, err)
		}
		return nil
	case errors.Is(err, fs.ErrNotExist): // its owner has just closed it
		return nil
	}
	return busyError(addr, err) // a full backlog answers EAGAIN: somebody lives there
}

// unixListener gives the address in our form.
type unixListener struct {
	*net.UnixListener
	addr Addr
}

func (l unixListener) Addr() net.Addr { return l.addr }

func busyError(addr string, cause error) error {
	return errs.E("rpc.listen", errs.Busy, fmt.Sprintf("%s is in use by another process", addr), cause).
		WithHint("stop that process, or choose another address with --listen")
}

func listenError(addr string, err error) error {
	kind := errs.Unavailable
	switch {
	case errors.Is(err, unix.EADDRINUSE):
		return busyError(addr, err)
	case errors.Is(err, unix.EADDRNOTAVAIL):
		return errs.E("rpc.listen", kind, "cannot listen on "+addr, err).WithHint("use an address of this host; `ip address` lists them")
	case errors.Is(err, fs.ErrPermission):
		kind = errs.Access
	case errors.Is(err, fs.ErrNotExist):
		kind = errs.NotExist
	}
	return errs.E("rpc.listen", kind, "cannot listen on "+addr, err)
}

func dialError(ctx context.Context, addr string, err error) error {
	switch ctx.Err() {
	case context.DeadlineExceeded:
		return errs.E("rpc.dial", errs.Timeout, fmt.Sprintf("no answer from %s in time", addr), err)
	case context.Canceled:
		return errs.E("rpc.dial", errs.Canceled, "connecting to "+addr, err)
	}
	var ne net.Error
	switch {
	case errors.Is(err, unix.ECONNREFUSED), errors.Is(err, fs.ErrNotExist):
		return errs.E("rpc.dial", errs.Unavailable, fmt.Sprintf("nothing is listening on %s", addr), err)
	case errors.As(err, &ne) && ne.Timeout():
		return errs.E("rpc.dial", errs.Timeout, fmt.Sprintf("no answer from %s in time", addr), err)
	case errors.Is(err, fs.ErrPermission):
		return errs.E("rpc.dial", errs.Access, "cannot connect to "+addr, err)
	}
	return errs.E("rpc.dial", errs.Unavailable, "cannot connect to "+addr, err)
}
