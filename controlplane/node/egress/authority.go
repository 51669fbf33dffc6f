package egress

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"io/fs"
	"os"
	"time"

	"agentdrive/internal/atomicfile"
	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
)

// Authority signs the certificates that sandboxes see for the domains of their routes.
type Authority struct{ root tls.Certificate }

// OpenAuthority reads the key and certificate in file, which it creates on first use.
func OpenAuthority(file string) (*Authority, error) {
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		if text, err = newRoot(ecdsa.GenerateKey(elliptic.P256(), rand.Reader)); err == nil {
			err = atomicfile.Write(file, text)
		}
	}
	if err != nil {
		return nil, errs.E("egress.authority", errs.IO, "", err)
	}
	root, err := tls.X509KeyPair(text, text)
	if err != nil {
		return nil, errs.E("egress.authority", errs.Corrupt, file, err).WithHint("delete the file, and recreate the sandboxes that have proxy routes")
	}
	return &Authority{root}, nil
}

// ClusterAuthority returns an authority that stands in for that of any other host with the cluster key.
func ClusterAuthority(key *trust.Key) (*Authority, error) {
	text, err := newRoot(ecdsa.ParseRawPrivateKey(elliptic.P256(), append(key.LastingCode("egress-1", nil), key.LastingCode("egress-2", nil)...)))
	if err != nil {
		return nil, err
	}
	root, err := tls.X509KeyPair(text, text)
	return &Authority{root}, err
}

func newRoot(key *ecdsa.PrivateKey, err error) ([]byte, error) {
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: "Agent Drive egress proxy"}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(30, 0, 0),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	return append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})...), err
}

// PEM returns the certificate, without the key.
func (a *Authority) PEM() []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: a.root.Leaf.Raw})
}

func (a *Authority) issue(host string) (*tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		DNSNames: []string{host}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	cert, err := x509.CreateCertificate(rand.Reader, template, a.root.Leaf, key.Public(), a.root.PrivateKey)
	return &tls.Certificate{Certificate: [][]byte{cert}, PrivateKey: key}, err
}
