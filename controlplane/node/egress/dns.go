package egress

import (
	"net"
	"net/netip"

	"golang.org/x/net/dns/dnsmessage"

	"agentdrive/controlplane/node/internal/dnswire"
)

const (
	answerTTL  = 5  // seconds; short, because rules can change
	maxQueries = 64 // in flight on one address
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
	if len(g.Relayed) > 0 {
		return dnswire.Exchange(network, query, g.Relayed...)
	}
	return dnswire.Exchange(network, query, netip.AddrPortFrom(server, 53))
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
	dnswire.ServeStream(conn, func(query []byte) ([]byte, error) { return g.resolve("tcp", server, query) })
}
