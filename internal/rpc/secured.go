package rpc

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
)

// Secured is a Network for the members of a cluster and its clients. Between
// hosts its connections are TLS 1.3; inside a host (loopback, unix sockets,
// in-memory networks) they are plain. In both cases it proves to the server that
// it holds the cluster's key, if it does, and refuses a server that does not.
type Secured struct {
	Network Network
	// Key is the cluster's; nil for clients that have only a token.
	Key *trust.Key
	// Server is the identity of the cluster that must answer. Default: Key's.
	// Without either, only plain connections can be made.
	Server ed25519.PublicKey
}

var _ Network = Secured{}

// Listen implements Network. The listener belongs into a Mux, which answers
// what Dial says.
func (s Secured) Listen(addr string) (net.Listener, error) { return s.Network.Listen(addr) }

// Dial implements Network.
func (s Secured) Dial(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := s.dial(ctx, addr, true)
	if errors.Is(err, errOtherKey) { // a certificate can show that the key has been rotated
		if conn, tlsErr := s.dial(ctx, addr, false); tlsErr == nil {
			return conn, nil
		}
	}
	return conn, err
}

var errOtherKey = errs.E("rpc.greet", errs.Mismatch, "the server has another cluster's key", nil).
	WithHint("check the address, and that the key file is that of the cluster")

func (s Secured) dial(ctx context.Context, addr string, mayBePlain bool) (net.Conn, error) {
	conn, err := s.Network.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	local := mayBePlain && inHost(conn.RemoteAddr())
	if local && s.Key == nil {
		return conn, nil
	}
	stop := context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) }) // fails only when conn is closed
	secured := conn
	if local {
		err = greet(conn, s.Key)
	} else {
		secured, err = s.encrypt(ctx, conn)
	}
	if !stop() && err == nil {
		err = ctx.Err()
	}
	if err != nil {
		conn.Close() // the reason is err
		if ctx.Err() != nil {
			return nil, dialError(ctx, addr, err)
		}
		return nil, errs.E("rpc.dial", errs.Other, addr, err)
	}
	return secured, nil
}

func (s Secured) encrypt(ctx context.Context, conn net.Conn) (net.Conn, error) {
	if s.Server == nil && s.Key == nil {
		return nil, errs.E("rpc.tls", errs.Refused, "connecting to another host requires a cluster key or a token", nil).
			WithHint("name the cluster's key file with --key, or a token with --token-file")
	}
	cfg := &tls.Config{
		MinVersion: tls.VersionTLS13,
		// Names and authorities mean nothing here: the certificate must be signed
		// by the one identity that we expect.
		InsecureSkipVerify: true,
		VerifyConnection: func(st tls.ConnectionState) error {
			if len(st.PeerCertificates) == 0 || !signedBy(st.PeerCertificates[0], trusted(s.Key, s.Server)) {
				return errs.E("rpc.tls", errs.Mismatch, "the server belongs to another cluster", nil).
					WithHint("check the address, and that the key or token is of that cluster")
			}
			return nil
		},
	}
	if s.Key != nil {
		cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return certificate(s.Key) }
	}
	t := tls.Client(&Socket{conn}, cfg)
	if err := t.HandshakeContext(ctx); err != nil {
		if errs.KindOf(err) != errs.Other {
			return nil, err
		}
		return nil, errs.E("rpc.tls", errs.Unavailable, "no secured connection", err)
	}
	return t, nil
}

// inHost reports whether nobody but this host can see a connection to addr.
func inHost(addr net.Addr) bool {
	tcp, ok := addr.(*net.TCPAddr)
	return !ok || tcp.IP.IsLoopback()
}

// A peer with the cluster key that connects within a host first sends this on the plain
// connection:
//
//	dialer    magic AD 4B 45 59 | version, 1 | 16 random bytes
//	acceptor  16 random bytes | code "server" of all random bytes and the address
//	dialer    code "client" of the same
//
// Then the connection goes on as any other. The address is the acceptor's, as
// both ends see it: whoever took over a port cannot pass the greeting on to
// another server.
const (
	keyMagic   = "\xadKEY"
	keyVersion = 1
	nonceSize  = 16
)

func greet(conn net.Conn, key *trust.Key) error {
	nonces := make([]byte, 2*nonceSize)
	rand.Read(nonces[:nonceSize]) // does not fail
	hello := append([]byte(keyMagic), keyVersion)
	if _, err := conn.Write(append(hello, nonces[:nonceSize]...)); err != nil {
		return errs.E("rpc.greet", errs.Unavailable, "", err)
	}
	answer := make([]byte, nonceSize+trust.CodeSize)
	if err := readAll(conn, answer); err != nil {
		return errs.E("rpc.greet", errs.Unavailable, "the server does not answer the greeting", err)
	}
	copy(nonces[nonceSize:], answer)
	said := greeting(nonces, conn.RemoteAddr())
	held := key.Held() // during a rotation, the server may use either
	i := slices.IndexFunc(held, func(k *trust.Key) bool { return k.Checks("server", said, answer[nonceSize:]) })
	if i < 0 {
		return errOtherKey
	}
	if _, err := conn.Write(held[i].Code("client", said)); err != nil {
		return errs.E("rpc.greet", errs.Unavailable, "", err)
	}
	return nil
}

// greeted answers greet, whose magic has been read.
func greeted(conn net.Conn, key *trust.Key) error {
	in := make([]byte, 1+nonceSize)
	if err := readAll(conn, in); err != nil {
		return errs.E("rpc.greet", errs.Other, "reading the greeting", err)
	}
	if in[0] != keyVersion {
		return errs.E("rpc.greet", errs.Version, fmt.Sprintf("greeting of version %d, this program knows %d", in[0], keyVersion), nil)
	}
	nonces := make([]byte, 2*nonceSize)
	copy(nonces, in[1:])
	rand.Read(nonces[nonceSize:]) // does not fail
	said := greeting(nonces, conn.LocalAddr())
	if _, err := conn.Write(append(nonces[nonceSize:], key.Code("server", said)...)); err != nil {
		return errs.E("rpc.greet", errs.Other, "answering the greeting", err)
	}
	code := make([]byte, trust.CodeSize)
	if err := readAll(conn, code); err != nil {
		return errs.E("rpc.greet", errs.Other, "the peer does not take our answer: has it another key?", err)
	}
	if !key.Checks("client", said, code) {
		return errs.E("rpc.greet", errs.Refused, "the peer does not hold the cluster's key", nil)
	}
	return nil
}

func greeting(nonces []byte, at net.Addr) []byte {
	said := append([]byte(nil), nonces...)
	if tcp, ok := at.(*net.TCPAddr); ok {
		said = append(said, tcp.String()...)
	}
	return said
}

// Socket is the connection beneath TLS. Whoever owns the TLS connection may replace Conn between calls.
type Socket struct{ net.Conn }
