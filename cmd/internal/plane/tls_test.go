package plane

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
)

func TestTLSFollowsRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		file, warnings := filepath.Join(t.TempDir(), "both.pem"), 0
		issue := func(name string) {
			public, private, err := ed25519.GenerateKey(nil)
			must(err)
			template := &x509.Certificate{DNSNames: []string{name}}
			cert, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
			must(err)
			key, err := x509.MarshalPKCS8PrivateKey(private)
			must(err)
			must(os.WriteFile(file, append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}),
				pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...), 0o600))
		}
		if _, err := TLSConfig(file, file, nil); err == nil {
			t.Error("a missing file was accepted")
		}
		issue("old")
		config, err := TLSConfig(file, file, func(error) { warnings++ })
		must(err)
		serves := func(name string) {
			time.Sleep(time.Minute)
			if cert, err := config.GetCertificate(nil); err != nil || cert.Leaf.DNSNames[0] != name || warnings != 1 {
				t.Errorf("want %s; got %v, %v, %d warnings", name, cert.Leaf.DNSNames, err, warnings)
			}
		}
		must(os.WriteFile(file, nil, 0o600))
		serves("old")
		issue("new")
		serves("new")
	})
}
