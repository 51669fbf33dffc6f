//go:build long

package clients

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/dns/dnsmessage"
)

// kubeAPI stands in for parts of a cluster that the test cannot install: the name
// server and a load balancer.
type kubeAPI struct {
	client http.Client
	token  string
	user   string // to impersonate
}

func (k *kube) connect(t *testing.T, token string) kubeAPI {
	pem, err := os.ReadFile(filepath.Join(k.dir, "pki", "apiserver.crt"))
	must(t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(pem)
	return kubeAPI{
		token: token, client: http.Client{
			Timeout: time.Minute, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, MaxIdleConnsPerHost: 32},
		},
	}
}

// object has the fields that are read, of all kinds.
type object struct {
	Spec   struct{ ClusterIP string }
	Status struct{ PodIP string }
}

// get returns the zero object if it fails.
func (a kubeAPI) get(path string) (o object) {
	a.call(http.MethodGet, path, "", &o)
	return o
}

// call decodes the reply into result, which may be nil.
func (a kubeAPI) call(method, path, body string, result any) error {
	req, _ := http.NewRequest(method, "https://10.99.0.1:6443"+path, strings.NewReader(body))
	req.Header.Set("Authorization", "Bearer "+a.token)
	req.Header.Set("Content-Type", "application/json")
	if method == http.MethodPatch {
		req.Header.Set("Content-Type", "application/merge-patch+json")
	}
	if a.user != "" {
		req.Header.Set("Impersonate-User", a.user)
	}
	res, err := a.client.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	reply, err := io.ReadAll(res.Body)
	if res.StatusCode >= http.StatusMultipleChoices {
		return fmt.Errorf("%s %s: %s", method, path, reply)
	}
	if err != nil || result == nil {
		return err
	}
	return json.Unmarshal(reply, result)
}

// resolve knows services, the pods of StatefulSets and the test's site. It returns "" for other names.
func (a kubeAPI) resolve(host string) string {
	if strings.HasSuffix(host, ".test.") {
		return kubeSiteIP
	}
	var o object
	switch name, ok := strings.CutSuffix(host, ".storage.svc.cluster.local."); {
	case ok && strings.Count(name, ".") == 0:
		o = a.get("/api/v1/namespaces/storage/services/" + name)
	case ok && strings.Count(name, ".") == 1:
		o = a.get("/api/v1/namespaces/storage/pods/" + strings.Split(name, ".")[0])
	}
	return o.Spec.ClusterIP + o.Status.PodIP
}

// serveDNS answers the pods and the test's own programs. The directory txt has a file for each TXT record.
func (a kubeAPI) serveDNS(t *testing.T, txt string) {
	must(t, os.Mkdir(txt, 0o700))
	pods, err := net.ListenPacket("udp", "10.99.0.1:53")
	must(t, err)
	t.Cleanup(func() { pods.Close() })
	answer := func(conn net.PacketConn, query []byte, to net.Addr) {
		var m dnsmessage.Message
		if m.Unpack(query) != nil || len(m.Questions) != 1 {
			return
		}
		q := m.Questions[0]
		m.Response, m.Authoritative, m.Additionals = true, true, nil
		header := dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class}
		if text, err := os.ReadFile(filepath.Join(txt, strings.TrimSuffix(q.Name.String(), "."))); err == nil && q.Type == dnsmessage.TypeTXT {
			m.Answers = []dnsmessage.Resource{{Header: header, Body: &dnsmessage.TXTResource{TXT: []string{string(text)}}}}
		} else if q.Type == dnsmessage.TypeA {
			if ip, err := netip.ParseAddr(a.resolve(q.Name.String())); err != nil {
				m.RCode = dnsmessage.RCodeNameError
			} else {
				m.Answers = []dnsmessage.Resource{{Header: header, Body: &dnsmessage.AResource{A: ip.As4()}}}
			}
		}
		reply, _ := m.Pack()
		conn.WriteTo(reply, to)
	}
	serve := func(conn net.PacketConn) {
		for {
			query := make([]byte, 1500)
			n, from, err := conn.ReadFrom(query)
			if err != nil {
				return
			}
			go answer(conn, query[:n], from)
		}
	}
	go serve(pods)
	go serve(listenAsNameServer(t))
}

// forward passes a loopback port to the control plane's Service.
func (a kubeAPI) forward(t *testing.T, port string) {
	l, err := net.Listen("tcp", "127.0.0.1:"+port)
	must(t, err)
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			in, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer in.Close()
				if out, err := net.Dial("tcp", a.resolve("ad-controlplane.storage.svc.cluster.local.")+":"+port); err == nil {
					go func() { io.Copy(out, in); out.Close() }()
					io.Copy(in, out)
				}
			}()
		}
	}()
}
