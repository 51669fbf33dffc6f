package testnet

import (
	"errors"
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// Vanish drops every packet that arrives for a connection. As with a host that has
// lost power, its peer gets neither an acknowledgement nor a reset.
func Vanish(conn *net.TCPConn) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	failed := conn.SetKeepAlive(false)
	dropAll := unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
	err = raw.Control(func(fd uintptr) {
		// Retransmissions of what it has sent would be a sign of life.
		for unacknowledged := 1; unacknowledged > 0 && failed == nil; time.Sleep(time.Millisecond) {
			unacknowledged, failed = unix.IoctlGetInt(int(fd), unix.SIOCOUTQ)
		}
		failed = errors.Join(failed, unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &dropAll))
	})
	return errors.Join(err, failed)
}
