package testnet

import (
	"errors"
	"net"
	"syscall"
	"testing"
)

func TestReservedAddressRefusesExceptWhileServed(t *testing.T) {
	server := NewUnstartedServer(t, nil)
	server.Start()
	address := server.Listener.Addr().String()
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	conn.Close()
	server.Close()
	for _, address := range []string{address, ReserveAddress(t)} {
		if _, err := net.Dial("tcp", address); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("%s: got %v", address, err)
		}
	}
}
