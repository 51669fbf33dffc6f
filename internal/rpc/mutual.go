package rpc

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"syscall"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/sys"
	"agentdrive/internal/trust"
)

// ListenMutual wraps l in TLS. The server proves key, and accepts only clients
// that prove the key whose identity is clients.
func ListenMutual(l net.Listener, key *trust.Key, clients ed25519.PublicKey) (net.Listener, error) {
	accept := func(cert *x509.Certificate) bool { return signedBy(cert, trusted(key, clients)) }
	return tls.NewListener(l, serverTLS(key, tls.RequireAnyClientCert, accept)), nil
}

// peerTimeout ends a connection whose peer has vanished; by default the kernel retransmits
// for 15 minutes. It is generous because it also ends one whose peer has stopped reading,
// and the peer may be a user's program.
const peerTimeout = time.Minute

func setPeerTimeout(_, _ string, raw syscall.RawConn) error {
	var failed error
	err := raw.Control(func(fd uintptr) {
		failed = sys.SetUserTimeout(int(fd), peerTimeout)
	})
	return errors.Join(err, failed)
}

// PeerDialer makes TCP connections that fail a minute after their peer has vanished.
func PeerDialer() *net.Dialer {
	return &net.Dialer{Timeout: 30 * time.Second, KeepAliveConfig: keepAlive(), Control: setPeerTimeout}
}

// DialMutual connects to a listener of ListenMutual whose key has the identity server.
func DialMutual(ctx context.Context, addr string, key *trust.Key, server ed25519.PublicKey) (net.Conn, error) {
	conn, err := PeerDialer().DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, errs.E("rpc.dial", errs.Unavailable, "", err)
	}
	secured, err := Secured{Key: key, Server: server}.encrypt(ctx, conn)
	if err != nil {
		conn.Close()
	}
	return secured, err
}
