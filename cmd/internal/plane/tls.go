package plane

import (
	"crypto/tls"
	"sync"
	"time"

	"agentdrive/internal/errs"
)

const certificateReload = 10 * time.Second

// TLSConfig serves the certificate in two PEM files, and follows their renewal.
// While the files are unusable, it keeps the last good certificate and calls warn.
func TLSConfig(certFile, keyFile string, warn func(error)) (*tls.Config, error) {
	first, err := tls.LoadX509KeyPair(certFile, keyFile)
	if err != nil {
		return nil, errs.E("", errs.Usage, "cannot use --tls-cert and --tls-key", err).WithHint("name a PEM certificate chain and its unencrypted private key")
	}
	var mu sync.Mutex
	current, loaded := &first, time.Now()
	return &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
		mu.Lock()
		defer mu.Unlock()
		if time.Since(loaded) > certificateReload {
			loaded = time.Now()
			if next, err := tls.LoadX509KeyPair(certFile, keyFile); err != nil {
				warn(err)
			} else {
				current = &next
			}
		}
		return current, nil
	}}, nil
}
