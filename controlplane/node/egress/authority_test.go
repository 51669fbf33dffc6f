package egress

import (
	"crypto/x509"
	"testing"

	"agentdrive/internal/trust"
)

func TestGuestTrustsTheAuthorityOfAnotherNode(t *testing.T) {
	authority := func(key *trust.Key) *Authority {
		a, err := ClusterAuthority(key)
		if err != nil {
			t.Fatal(err)
		}
		return a
	}
	key, roots := trust.New(), x509.NewCertPool()
	roots.AppendCertsFromPEM(authority(key).PEM())
	for signer, want := range map[*trust.Key]bool{key: true, trust.New(): false} {
		issued, err := authority(signer).issue("api.test")
		if err != nil {
			t.Fatal(err)
		}
		leaf, err := x509.ParseCertificate(issued.Certificate[0])
		if err != nil {
			t.Fatal(err)
		}
		if _, err := leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: "api.test"}); (err == nil) != want {
			t.Errorf("of the same cluster: %v; got %v", want, err)
		}
	}
}
