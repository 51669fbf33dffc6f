// Package dnswire carries DNS messages over UDP and TCP, without reading them.
package dnswire

import (
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"time"
)

const queryTimeout = 5 * time.Second

// Exchange returns the reply of the first server that has one. The servers share the time that a client waits.
func Exchange(network string, query []byte, servers ...netip.AddrPort) (reply []byte, err error) {
	for _, server := range servers {
		if reply, err = ask(network, query, server, queryTimeout/time.Duration(len(servers))); err == nil {
			break
		}
	}
	return reply, err
}

func ask(network string, query []byte, server netip.AddrPort, timeout time.Duration) ([]byte, error) {
	conn, err := net.DialTimeout(network, server.String(), timeout)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(timeout)); err != nil {
		return nil, err
	}
	if network == "tcp" {
		if err := writeFramed(conn, query); err != nil {
			return nil, err
		}
		return readFramed(conn)
	}
	if _, err := conn.Write(query); err != nil {
		return nil, err
	}
	reply := make([]byte, 4096)
	n, err := conn.Read(reply)
	return reply[:n], err
}

// ServeStream answers the queries of a TCP connection until it is idle or fails.
func ServeStream(conn net.Conn, resolve func(query []byte) ([]byte, error)) {
	for conn.SetDeadline(time.Now().Add(2*queryTimeout)) == nil {
		message, err := readFramed(conn)
		if err == nil {
			message, err = resolve(message)
		}
		if err != nil || writeFramed(conn, message) != nil {
			return
		}
	}
}

func readFramed(r io.Reader) ([]byte, error) {
	var size uint16
	if err := binary.Read(r, binary.BigEndian, &size); err != nil {
		return nil, err
	}
	message := make([]byte, size)
	_, err := io.ReadFull(r, message)
	return message, err
}

func writeFramed(w io.Writer, message []byte) error {
	_, err := w.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(message))), message...))
	return err
}
