package rpc

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/internal/trust"
)

func TestDialMutualSetsPeerTimeout(t *testing.T) {
	key := trust.New()
	plain, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer plain.Close()
	listener, err := ListenMutual(plain, key, key.Public())
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		if conn, err := listener.Accept(); err == nil {
			defer conn.Close()
			io.Copy(io.Discard, conn)
		}
	}()
	conn, err := DialMutual(t.Context(), plain.Addr().String(), key, key.Public())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	raw, err := conn.(*tls.Conn).NetConn().(*Socket).Conn.(*net.TCPConn).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	var timeout int
	var failed error
	err = raw.Control(func(fd uintptr) {
		timeout, failed = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT)
	})
	if err := errors.Join(err, failed); err != nil || timeout != 60_000 {
		t.Errorf("TCP_USER_TIMEOUT is %d ms: %v", timeout, err)
	}
}
