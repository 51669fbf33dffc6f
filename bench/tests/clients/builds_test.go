package clients

import (
	"archive/tar"
	"archive/zip"
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/fstest"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"agentdrive/bench/cluster"
)

// buildSite is a cluster and the servers that its builds talk to, all in the
// test's private network namespace.
type buildSite struct {
	*cluster.Cluster
	api       bl
	registry  string // HOST:PORT; has the image "tiny" for ci:secret
	mirror    string // HTTPS URL that serves packages
	packages  string
	gate      string // URL that responds once open is closed
	open      chan struct{}
	forbidden string // HOST:PORT that the operator has not allowed
	reached   atomic.Int32
}

func (s *buildSite) must(err error) {
	s.api.t.Helper()
	if err != nil {
		s.api.t.Fatal(err)
	}
}

// newBuildSite returns a site whose cluster is not yet started.
func newBuildSite(t *testing.T, limits string, flags ...string) *buildSite {
	cluster.Need(t, "buildah", "mkfs.erofs", "busybox", "ip")
	s := &buildSite{api: bl{t: t}, packages: t.TempDir(), open: make(chan struct{})}
	bin, err := cluster.Build(t.TempDir())
	s.must(err)
	s.must(exec.Command("ip", "address", "add", siteIP+"/32", "dev", "lo").Run())
	t.Cleanup(func() { s.must(exec.Command("ip", "address", "del", siteIP+"/32", "dev", "lo").Run()) })
	server := func(h http.HandlerFunc) *httptest.Server {
		l, err := net.Listen("tcp", siteIP+":0")
		s.must(err)
		server := &httptest.Server{Listener: l, Config: &http.Server{Handler: h}}
		t.Cleanup(func() { server.CloseClientConnections(); server.Close() })
		return server
	}
	plain := func(h http.HandlerFunc) string {
		server := server(h)
		server.Start()
		return server.Listener.Addr().String()
	}
	images := registry.New(registry.Logger(log.New(io.Discard, "", 0)))
	s.registry = plain(func(w http.ResponseWriter, r *http.Request) {
		if user, password, _ := r.BasicAuth(); user != "ci" || password != "secret" {
			w.Header().Set("WWW-Authenticate", `Basic realm="test"`)
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		images.ServeHTTP(w, r)
	})
	s.forbidden = plain(func(http.ResponseWriter, *http.Request) { s.reached.Add(1) })
	gate := plain(func(_ http.ResponseWriter, r *http.Request) {
		select {
		case <-s.open:
		case <-r.Context().Done():
		}
	})
	mirror := server(http.FileServer(http.Dir(s.packages)).ServeHTTP)
	mirror.TLS = s.selfSigned()
	mirror.StartTLS()
	s.mirror, s.gate = mirror.URL, "http://"+gate
	s.pushBusybox()
	s.Cluster = cluster.New(t, cluster.Options{Bin: bin, Platform: append(flags, "--api", "127.0.0.1:0", "--gateway", "127.0.0.1:0")})
	s.write(s.Data, map[string]string{
		"ca.pem": string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: mirror.Certificate().Raw})),
		"builds.json": fmt.Sprintf(`{%s, "ca_file": "ca.pem", "pip_index": %q, "npm_registry": %q, "conda_channel": %q, "allow": [%q, %q, %q]}`,
			limits, s.mirror+"/pip", s.mirror+"/npm", s.mirror+"/conda", s.registry, gate, mirror.Listener.Addr()),
	})
	return s
}

const siteIP = "10.77.0.1"

func (s *buildSite) selfSigned(names ...string) *tls.Config {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	s.must(err)
	template := &x509.Certificate{
		DNSNames: names, IPAddresses: []net.IP{net.ParseIP(siteIP)},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
	}
	template.Subject.CommonName = "mirror"
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	s.must(err)
	return &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}}
}

func (s *buildSite) pushBusybox() {
	path, err := exec.LookPath("busybox")
	s.must(err)
	program, err := os.ReadFile(path)
	s.must(err)
	var files bytes.Buffer
	w := tar.NewWriter(&files)
	s.must(w.WriteHeader(&tar.Header{Name: "bin/busybox", Mode: 0o755, Size: int64(len(program))}))
	_, err = w.Write(program)
	s.must(err)
	for applet := range strings.FieldsSeq("sh cat grep sleep wget timeout ls dd tail rm") {
		s.must(w.WriteHeader(&tar.Header{Name: "bin/" + applet, Typeflag: tar.TypeLink, Linkname: "bin/busybox", Mode: 0o755}))
	}
	s.must(w.Close())
	layer, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(files.Bytes())), nil })
	s.must(err)
	img, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{OS: "linux", Architecture: runtime.GOARCH, RootFS: v1.RootFS{Type: "layers"}})
	s.must(err)
	img, err = mutate.AppendLayers(img, layer)
	s.must(err)
	ref, err := name.ParseReference(s.registry + "/tiny")
	s.must(err)
	s.must(remote.Write(ref, img, remote.WithTransport(&http.Transport{}), remote.WithAuth(&authn.Basic{Username: "ci", Password: "secret"})))
}

func (s *buildSite) start() {
	s.Up()
	s.WaitFor("healthy")
	s.api.env = read[map[string]string](s.api.t, s.Cluster, "env")
	pull := fmt.Sprintf(`echo secret | "$0" image pull %s/tiny --as tiny --username ci --data "$1"`, s.registry)
	if r := cluster.Exec(s.api.t.Context(), s.Data, casesLimit, []string{"NO_PROXY=*"}, "sh", "-c", pull, s.Bin(), s.Data); r.Code != 0 {
		s.api.t.Fatal(r)
	}
}

func (s *buildSite) write(dir string, files map[string]string) {
	for name, text := range files {
		s.must(os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o755))
		s.must(os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644))
	}
}

// deploy deploys the sandbox "app" and expects each of want in the output.
func (s *buildSite) deploy(files map[string]string, want ...string) {
	s.api.t.Helper()
	dir := s.api.t.TempDir()
	s.write(dir, files)
	s.write(dir, map[string]string{"blaxel.toml": "type = 'sandbox'\nname = 'app'\n" + files["blaxel.toml"]})
	r := s.Run("deploy", dir)
	for _, text := range want {
		if !strings.Contains(r.Stdout+r.Stderr, text) {
			s.api.t.Errorf("want %q in %v", text, r)
		}
	}
}

func (s *buildSite) expect(command, want string) {
	s.api.t.Helper()
	if got := s.Do("sandbox", "exec", "app", command); strings.TrimSpace(got) != want {
		s.api.t.Errorf("%s: got %q, want %q", command, got, want)
	}
}

// upload deploys the sandbox "app" the way bl does, without waiting.
func (s *buildSite) upload(api bl, dockerfile string) {
	send := func(method, url string, body io.Reader, header http.Header) *http.Response {
		req, err := http.NewRequest(method, url, body)
		s.must(err)
		req.Header = header
		res, err := http.DefaultClient.Do(req)
		s.must(err)
		res.Body.Close()
		return res
	}
	header := http.Header{
		"Authorization":      {"Bearer " + api.env["BL_API_KEY"]},
		"X-Blaxel-Workspace": {api.env["BL_WORKSPACE"]}, "Content-Type": {"application/json"},
	}
	const body = `{"metadata": {"name": "app"}, "spec": {"runtime": {"envs": []}}}`
	res := send("POST", api.env["BL_API_URL"]+"/sandboxes?upload=true", strings.NewReader(body), header)
	if res.StatusCode == http.StatusConflict {
		res = send("PUT", api.env["BL_API_URL"]+"/sandboxes/app?upload=true", strings.NewReader(body), header)
	}
	s.await(api, "/sandboxes?status=uploading", `"name":"app"`)
	var source bytes.Buffer
	z := zip.NewWriter(&source)
	s.must(z.AddFS(fstest.MapFS{"Dockerfile": {Data: []byte(dockerfile)}}))
	s.must(z.Close())
	if res := send("PUT", res.Header.Get("X-Blaxel-Upload-Url"), &source, http.Header{}); res.StatusCode != http.StatusOK {
		api.t.Fatal(res.Status)
	}
}

// await polls an API path until its response contains want.
func (s *buildSite) await(api bl, path, want string) string {
	api.t.Helper()
	var text json.RawMessage
	s.Eventually(want+" in "+path, func() bool {
		api.ask("GET", api.env["BL_API_URL"]+path, "", &text)
		return bytes.Contains(text, []byte(want))
	})
	return string(text)
}

// buildHeredocs also has the image ask for a fork.
func (s *buildSite) buildHeredocs(t *testing.T) {
	s.Do("drive", "create", "source")
	s.Do("deploy", projectDir(t, map[string]string{"blaxel.toml": "type = 'sandbox'\nname = 'task'", "Dockerfile": `FROM tiny
ENV AGENTDRIVE_FORK=source=/work WORD=two
COPY --link <<'EOF' /tmp/text
$one
EOF
RUN cat >>/tmp/text << EOF
$WORD
EOF
RUN <<EOF
#!/bin/sh -e
echo "three" >>/tmp/text
EOF
`}))
	wantOutput(t, s.Cluster, "task", "cat /tmp/text; ls -A /tmp; grep -c ' /work ' /proc/mounts", "$one two three text 1")
	s.Do("sandbox", "delete", "task")
}

const appLogs = "/observability/logs?resourceType=sandboxes&workloadIds=app"

func TestBuilds(t *testing.T) {
	s := newBuildSite(t, `"disk": "256MiB"`)
	s.start()
	s.write(s.packages, map[string]string{"file": "mirrored"})
	dockerfile := func(text string) map[string]string { return map[string]string{"Dockerfile": text} }

	s.deploy(dockerfile("FROM "+s.registry+"/tiny"), "Unauthorized")
	s.deploy(map[string]string{
		"Dockerfile": "FROM " + s.registry + "/tiny AS first\nARG WORD\nRUN echo $WORD >/word\n" +
			"FROM tiny\nCOPY --from=first /word /\nADD " + s.mirror + "/file /\nCOPY . /src\n",
		"blaxel.toml":         "[env]\nREVISION = '1'\n[build.args]\nWORD = 'overridden'\n[entrypoint]\nprod = 'echo started >/started'",
		".env.build":          "WORD=hello\r\n",
		".docker/config.json": fmt.Sprintf(`{"auths": {%q: {"username": "ci", "password": "secret"}}}`, s.registry),
	}, "app deployed")
	s.expect("until [ -s /started ]; do sleep 0.1; done; cat /word /file; ls /src/.env.build /src/.docker/* 2>/dev/null; echo kept >/state", "hello\nmirrored")

	// Failed builds, none of which may disturb the running sandbox.
	const cached = "FROM tiny\nRUN echo step >/step\n"
	s.deploy(map[string]string{
		"Dockerfile":  cached + "RUN grep -E 'CapBnd|NoNew' /proc/self/status; cat /proc/self/uid_map; timeout 1 wget -O- http://" + s.forbidden + "; exit 7",
		"blaxel.toml": "[env]\nREVISION = '2'",
	}, "exit status 7", "00000000a00025fb", "NoNewPrivs:\t0", " 65536")
	s.deploy(dockerfile("FROM "+s.forbidden+"/tiny"), "ask the operator")
	s.deploy(dockerfile(cached+"COPY ../.."+s.packages+"/file /"), "Using cache", "Build failed")
	s.deploy(nil, "nothing to build")
	s.expect("cat /state; echo $REVISION $PIP_INDEX_URL", "kept\n1 "+s.mirror+"/pip") // slow builds leave it in standby
	s.await(s.api, "/sandboxes?status=FAILED", `"state":"RUNNING"`)
	if s.reached.Load() != 0 {
		t.Error("a build reached an address that is not allowed")
	}

	// Another workspace shares neither layers nor images.
	other := bl{t: t, env: maps.Clone(s.api.env)}
	other.ask("POST", other.env["BL_API_URL"]+"/workspaces", `{"name": "other"}`, nil)
	other.env["BL_WORKSPACE"] = "other"
	s.upload(other, cached+"RUN exit 1")
	if log := s.await(other, appLogs, "Build failed"); strings.Contains(log, "Using cache") || !strings.Contains(log, "exit status 1") {
		t.Error(log)
	}
	s.await(other, "/sandboxes?status=FAILED", `"name":"app"`)
	for _, ref := range []string{"sandbox/app", "default@sandbox/app"} {
		var box struct{ Status string }
		other.ask("PUT", other.env["BL_API_URL"]+"/sandboxes/app", `{"spec": {"runtime": {"image": "`+ref+`"}}}`, &box)
		if list := s.await(other, "/images", "tiny"); box.Status != "FAILED" || strings.Contains(list, "app") {
			t.Errorf("%s in another workspace: %s, %s", ref, box.Status, list)
		}
	}
	s.Do("sandbox", "create", "copy", "--image", "app")
	s.await(s.api, strings.Replace(appLogs, "=app", "=copy", 1), `"logs":[]`) // it was not built

	// A build survives kill -9 of the control plane.
	s.upload(s.api, cached+"RUN echo waiting; wget -O /passed "+s.gate)
	s.await(s.api, appLogs, `"message":"waiting"`)
	s.buildHeredocs(t) // beside that build
	pid := s.Status().Node.Pid
	s.must(syscall.Kill(pid, syscall.SIGKILL))
	s.Gone(pid)
	http.DefaultClient.CloseIdleConnections()
	s.await(s.api, appLogs, "building again")
	close(s.open)
	s.await(s.api, "/sandboxes?status=DEPLOYED", `"name":"app"`)
	s.expect("ls /passed", "/passed")

	s.Do("sandbox", "delete", "app")
	s.Do("sandbox", "delete", "copy")
	s.api.ask("DELETE", s.api.env["BL_API_URL"]+"/images/sandbox/app", "", nil)
	if list := s.Do("image", "list"); strings.Contains(list, "app") {
		t.Error(list)
	}
}
