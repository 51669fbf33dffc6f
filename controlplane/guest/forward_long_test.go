//go:build long

package guest

import (
	"io"
	"net"
	"testing"
	"time"

	"agentdrive/internal/testing/testnet"
)

// connected returns a listener's next connection.
func connected(t *testing.T, dial func(address string)) *net.TCPConn {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	dial(l.Addr().String())
	conn, err := l.AcceptTCP()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

// Without a timeout the kernel retransmits the request for 15 minutes.
func TestDoorGivesUpOnALostReplica(t *testing.T) {
	var client net.Conn
	in := connected(t, func(address string) {
		var err error
		if client, err = net.Dial("tcp", address); err != nil {
			t.Fatal(err)
		}
	})
	defer client.Close()
	if err := testnet.Vanish(connected(t, func(address string) { go Door{Address: address}.pass(in) })); err != nil {
		t.Fatal(err)
	}
	client.SetDeadline(time.Now().Add(5 * time.Minute))
	io.WriteString(client, "request")
	if _, err := client.Read(make([]byte, 1)); err != io.EOF {
		t.Error("the connection did not end:", err)
	}
}
