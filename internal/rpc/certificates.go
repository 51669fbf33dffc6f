package rpc

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"math/big"
	"slices"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
)

// certificate makes a key pair for this connection's end and signs it with the cluster's
// identity, during a rotation with the older one. Who could forge one holds the secret, so it
// need not expire: a new secret ends all. Its authority key identifier has the endorsements
// for peers that know another identity of the cluster.
func certificate(key *trust.Key) (*tls.Certificate, error) {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, errs.E("rpc.tls", errs.IO, "no randomness", err)
	}
	name, signer := pkix.Name{CommonName: "agentdrive"}, key.Held()[0]
	issuer := &x509.Certificate{Subject: name, PublicKey: signer.Public()}
	leaf := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: name,
		NotBefore: time.Unix(0, 0), NotAfter: time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC),
		KeyUsage: x509.KeyUsageDigitalSignature,
	}
	for _, e := range key.Endorse(public) {
		leaf.AuthorityKeyId = append(leaf.AuthorityKeyId, e[:]...)
	}
	der, err := x509.CreateCertificate(rand.Reader, leaf, issuer, public, signer.Signer())
	if err != nil {
		return nil, errs.E("rpc.tls", errs.IO, "certificate", err)
	}
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private}, nil
}

// endorsements returns the key of a certificate, and those that it carries.
func endorsements(cert *x509.Certificate) (subject ed25519.PublicKey, list []trust.Endorsement) {
	subject, _ = cert.PublicKey.(ed25519.PublicKey)
	for b := range slices.Chunk(cert.AuthorityKeyId, len(trust.Endorsement{})) {
		if len(b) == len(trust.Endorsement{}) {
			list = append(list, trust.Endorsement(b))
		}
	}
	return subject, list
}

// signedBy reports whether the cluster with one of these identities stands behind a certificate.
func signedBy(cert *x509.Certificate, identities []ed25519.PublicKey) bool {
	for _, identity := range identities {
		issuer := &x509.Certificate{
			Version: 3, BasicConstraintsValid: true, IsCA: true, KeyUsage: x509.KeyUsageCertSign,
			PublicKeyAlgorithm: x509.Ed25519, PublicKey: identity,
		}
		if cert.CheckSignatureFrom(issuer) == nil {
			return true
		}
	}
	subject, list := endorsements(cert)
	return trust.Endorsed(identities, list, subject)
}

// trusted returns the identities of which a peer must prove one. If the expected one is, or once
// was, that of key, they are those that key holds now. Either argument may be nil.
func trusted(key *trust.Key, expected ed25519.PublicKey) []ed25519.PublicKey {
	if key != nil && (expected == nil || key.Holds(expected) || key.Follows(expected)) {
		return key.Identities()
	}
	return []ed25519.PublicKey{expected}
}

// serverTLS proves key, and has accept judge the certificate of a client that sends one.
func serverTLS(key *trust.Key, auth tls.ClientAuthType, accept func(*x509.Certificate) bool) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, ClientAuth: auth, SessionTicketsDisabled: true,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return certificate(key) },
		VerifyConnection: func(st tls.ConnectionState) error {
			if len(st.PeerCertificates) > 0 && !accept(st.PeerCertificates[0]) {
				return errs.E("rpc.tls", errs.Mismatch, "the peer has the key of another cluster", nil)
			}
			return nil
		},
	}
}

// Identities returns trust.Key.Identities of the server at addr, which must be of key's cluster.
// It is empty for a server that is too old for staged rotations.
func Identities(ctx context.Context, network Network, addr string, key *trust.Key) (held []ed25519.PublicKey, err error) {
	conn, err := network.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	secured, err := Secured{Server: key.Origin()}.encrypt(ctx, conn)
	if err != nil {
		return nil, err
	}
	subject, list := endorsements(secured.(*tls.Conn).ConnectionState().PeerCertificates[0])
	for _, e := range list {
		if e.Subject().Equal(subject) && e.Valid() {
			held = append(held, e.Signer())
		}
	}
	return held, nil
}
