//go:build long

package clients

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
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

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/net/dns/dnsmessage"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// kubeAPI stands in for the parts of a cluster that the test cannot install: the
// name server, a load balancer and csi-attacher.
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
	Metadata struct{ Name, DeletionTimestamp string }
	Spec     struct {
		ClusterIP, NodeName, VolumeMode string
		Source                          struct{ PersistentVolumeName string }
		CSI                             struct{ VolumeHandle string }
	}
	Status struct {
		PodIP    string
		Attached bool
	}
	Items []object
}

// call gets an object, or patches it.
func (a kubeAPI) call(path, patch string) (o object, err error) {
	req, _ := http.NewRequest(http.MethodGet, "https://10.99.0.1:6443"+path, strings.NewReader(patch))
	req.Header.Set("Authorization", "Bearer "+a.token)
	if patch != "" {
		req.Method = http.MethodPatch
		req.Header.Set("Content-Type", "application/merge-patch+json")
	}
	if a.user != "" {
		req.Header.Set("Impersonate-User", a.user)
	}
	res, err := a.client.Do(req)
	if err != nil {
		return o, err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return o, errors.New(res.Status)
	}
	err = json.NewDecoder(res.Body).Decode(&o)
	return o, err
}

// resolve knows services and the pods of StatefulSets. It returns "" for other names.
func (a kubeAPI) resolve(host string) string {
	var o object
	switch name, ok := strings.CutSuffix(host, ".storage.svc.cluster.local."); {
	case ok && strings.Count(name, ".") == 0:
		o, _ = a.call("/api/v1/namespaces/storage/services/"+name, "")
	case ok && strings.Count(name, ".") == 1:
		o, _ = a.call("/api/v1/namespaces/storage/pods/"+strings.Split(name, ".")[0], "")
	}
	return o.Spec.ClusterIP + o.Status.PodIP
}

func (a kubeAPI) serveDNS(t *testing.T) {
	conn, err := net.ListenPacket("udp", "10.99.0.1:53")
	must(t, err)
	t.Cleanup(func() { conn.Close() })
	answer := func(query []byte, to net.Addr) {
		var m dnsmessage.Message
		if m.Unpack(query) != nil || len(m.Questions) != 1 {
			return
		}
		q := m.Questions[0]
		m.Response, m.Authoritative, m.Additionals = true, true, nil
		if q.Type == dnsmessage.TypeA {
			if ip, err := netip.ParseAddr(a.resolve(q.Name.String())); err != nil {
				m.RCode = dnsmessage.RCodeNameError
			} else {
				m.Answers = []dnsmessage.Resource{{Header: dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class}, Body: &dnsmessage.AResource{A: ip.As4()}}}
			}
		}
		reply, _ := m.Pack()
		conn.WriteTo(reply, to)
	}
	go func() {
		for {
			query := make([]byte, 1500)
			n, from, err := conn.ReadFrom(query)
			if err != nil {
				return
			}
			go answer(query[:n], from)
		}
	}()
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

// attach does the work of csi-attacher, with its service account, until ctx ends.
func (a kubeAPI) attach(ctx context.Context, dir string) {
	a.user = "system:serviceaccount:storage:ad-csi"
	conn, _ := grpc.NewClient("passthrough:///csi", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
			found, _ := filepath.Glob(dir + "/node1/lib/kubelet/pods/*/volumes/kubernetes.io~empty-dir/socket")
			f, err := os.Open(strings.Join(found, "")) // the path is too long for a socket address
			if err != nil {
				return nil, err
			}
			defer f.Close()
			return net.Dial("unix", fmt.Sprintf("/proc/self/fd/%d/csi.sock", f.Fd()))
		}))
	defer conn.Close()
	const attachments = "/apis/storage.k8s.io/v1/volumeattachments/"
	for driver := csi.NewControllerClient(conn); ctx.Err() == nil; time.Sleep(time.Second) {
		list, _ := a.call(attachments, "")
		for _, o := range list.Items {
			if o.Status.Attached && o.Metadata.DeletionTimestamp == "" {
				continue
			}
			pv, _ := a.call("/api/v1/persistentvolumes/"+o.Spec.Source.PersistentVolumeName, "")
			id, node, path := pv.Spec.CSI.VolumeHandle, "node:"+o.Spec.NodeName, attachments+o.Metadata.Name
			if o.Metadata.DeletionTimestamp != "" {
				if _, err := driver.ControllerUnpublishVolume(ctx, &csi.ControllerUnpublishVolumeRequest{VolumeId: id, NodeId: node}); err == nil {
					a.call(path, `{"metadata": {"finalizers": null}}`)
				}
				continue
			}
			_, err := driver.ControllerPublishVolume(ctx, &csi.ControllerPublishVolumeRequest{VolumeId: id,
				NodeId: node, VolumeCapability: &csi.VolumeCapability{
					AccessType: &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{}},
					AccessMode: &csi.VolumeCapability_AccessMode{Mode: csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER},
				}})
			if err == nil {
				a.call(path, `{"metadata": {"finalizers": ["test/attacher"]}}`)
				a.call(path+"/status", `{"status": {"attached": true}}`)
			}
		}
	}
}
