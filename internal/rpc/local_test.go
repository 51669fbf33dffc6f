package rpc_test

import (
	"errors"
	"io"
	"net"
	"testing"

	"agentdrive/internal/rpc"
)

// Inside a host connections take the unix socket while there is one.
func TestLocalSocket(t *testing.T) {
	lis, err := rpc.TCP{}.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer lis.Close()
	addr := lis.Addr().String()
	local, err := rpc.TCP{}.ListenLocal(addr)
	if err != nil {
		t.Fatal(err)
	}
	echo := func(lis net.Listener) {
		for {
			conn, err := lis.Accept()
			if errors.Is(err, net.ErrClosed) {
				return
			} else if err != nil {
				t.Error(err)
				return
			}
			go func() {
				defer conn.Close()
				if _, err := io.Copy(conn, conn); err != nil {
					t.Error(err)
				}
			}()
		}
	}
	go echo(lis)
	go echo(local)
	way := func(want string) {
		t.Helper()
		conn := dial(t, rpc.TCP{}, addr)
		if got := conn.RemoteAddr().Network(); got != want {
			t.Errorf("connected by %s, want %s", got, want)
		}
		b := make([]byte, 4)
		if _, err := conn.Write([]byte("ping")); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(conn, b); err != nil || string(b) != "ping" {
			t.Errorf("%q came back, %v", b, err)
		}
	}
	way("unix")
	if err := local.Close(); err != nil {
		t.Fatal(err)
	}
	way("tcp")
	if local, err := (rpc.TCP{}).ListenLocal("192.0.2.1:1"); local != nil || err != nil {
		t.Errorf("beside an address of the network: %v, %v", local, err)
	}
}
