package rpc

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"net"

	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
)

// ListenMutual wraps l in TLS. The server proves key, and accepts only clients
// that prove the key whose identity is clients.
func ListenMutual(l net.Listener, key *trust.Key, clients ed25519.PublicKey) (net.Listener, error) {
	cert, err := certificate(key)
	if err != nil {
		return nil, err
	}
	return tls.NewListener(l, &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{cert},
		ClientAuth: tls.RequireAnyClientCert, SessionTicketsDisabled: true,
		VerifyConnection: func(st tls.ConnectionState) error {
			if !signedBy(st.PeerCertificates[0], clients) {
				return errs.E("rpc.tls", errs.Mismatch, "the peer has the key of another cluster", nil)
			}
			return nil
		},
	}), nil
}

// DialMutual connects to a listener of ListenMutual whose key has the identity server.
func DialMutual(ctx context.Context, addr string, key *trust.Key, server ed25519.PublicKey) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, errs.E("rpc.dial", errs.Unavailable, "", err)
	}
	secured, err := Secured{Key: key, Server: server}.encrypt(ctx, conn)
	if err != nil {
		conn.Close()
	}
	return secured, err
}
