package egress

import (
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"time"

	"golang.org/x/net/dns/dnsmessage"
)

const (
	answerTTL    = 5 // seconds; short, because rules can change
	queryTimeout = 5 * time.Second
	maxQueries   = 64 // in flight on one address
)

// answer responds to a query itself, or returns nil if it should be forwarded. No
// query of a filtered sandbox is, because names can carry data.
func (g *gate) answer(query []byte) ([]byte, error) {
	var parser dnsmessage.Parser
	header, err := parser.Start(query)
	if err != nil {
		return nil, err
	}
	q, err := parser.Question()
	if err != nil {
		return nil, err
	}
	host := normalize(q.Name.String())
	if !g.rules.Filters() && g.route(host) == nil {
		return nil, nil
	}
	reply := dnsmessage.Message{
		Header:    dnsmessage.Header{ID: header.ID, Response: true, RecursionDesired: header.RecursionDesired, RecursionAvailable: true},
		Questions: []dnsmessage.Question{q},
	}
	if !g.permits(host) {
		reply.RCode = dnsmessage.RCodeNameError
	} else if q.Type == dnsmessage.TypeA {
		reply.Answers = []dnsmessage.Resource{{
			Header: dnsmessage.ResourceHeader{Name: q.Name, Class: dnsmessage.ClassINET, TTL: answerTTL},
			Body:   &dnsmessage.AResource{A: proxyAddr.As4()},
		}}
	}
	return reply.Pack()
}

// resolve asks server, over UDP or TCP, what answer leaves to it.
func (g *gate) resolve(network string, server netip.Addr, query []byte) ([]byte, error) {
	if reply, err := g.answer(query); reply != nil || err != nil {
		return reply, err
	}
	conn, err := net.DialTimeout(network, netip.AddrPortFrom(server, 53).String(), queryTimeout)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(queryTimeout)); err != nil {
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

func (g *gate) serveUDP(conn net.PacketConn, server netip.Addr) {
	for slots := make(chan struct{}, maxQueries); ; {
		query := make([]byte, 1500)
		n, from, err := conn.ReadFrom(query)
		if err != nil {
			return
		}
		slots <- struct{}{}
		go func() {
			defer func() { <-slots }()
			if reply, err := g.resolve("udp", server, query[:n]); err == nil {
				_, _ = conn.WriteTo(reply, from) // the client asks again
			}
		}()
	}
}

func (g *gate) serveTCPQueries(conn net.Conn, server netip.Addr) {
	for conn.SetDeadline(time.Now().Add(2*queryTimeout)) == nil {
		message, err := readFramed(conn)
		if err == nil {
			message, err = g.resolve("tcp", server, message)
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
