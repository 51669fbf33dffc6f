//go:build long

package clients

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/net/dns/dnsmessage"

	"agentdrive/bench/cluster"
)

// edge is a cluster with TLS and a short standby delay. In its network namespace
// every domain but remote.test resolves to serveSite at siteIP.
type edge struct {
	*buildSite
	roots *x509.CertPool
	txt   string // directory with a file for each TXT record
}

func newEdge(t *testing.T, flags ...string) edge {
	e := edge{newBuildSite(t, `"disk": "2GiB"`), x509.NewCertPool(), t.TempDir()}
	config := e.selfSigned("api.test", "other.test", "*.apps.test")
	key, err := x509.MarshalPKCS8PrivateKey(config.Certificates[0].PrivateKey)
	e.must(err)
	cert, files := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: config.Certificates[0].Certificate[0]}), t.TempDir()
	e.roots.AppendCertsFromPEM(cert)
	e.write(files, map[string]string{"cert": string(cert), "key": string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}))})
	e.Cluster = cluster.New(t, cluster.Options{Bin: e.Bin(), Platform: append([]string{
		"--api", "127.0.0.1:0", "--gateway", "127.0.0.1:0", "--api-tls", siteIP + ":8400", "--gateway-tls", siteIP + ":8401",
		"--tls-cert", files + "/cert", "--tls-key", files + "/key", "--preview-domains", "preview.localhost,apps.test", "--standby-after", "2s",
	}, flags...)})
	e.write(e.Data, map[string]string{"builds.json": fmt.Sprintf(`{"ca_file": %q, "allow": ["%s:443", %q]}`, files+"/cert", siteIP, e.registry)})
	images(t, e.Bin(), e.Data)
	l, err := tls.Listen("tcp", siteIP+":443", config)
	e.must(err)
	t.Cleanup(func() { l.Close() })
	go http.Serve(l, http.HandlerFunc(serveSite))
	e.serveDNS(t)
	e.start()
	return e
}

// serveSite is an echo server, a model provider, and repositories that need a key.
func serveSite(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body) // the caller sees what is missing
	private := map[string]string{
		"/npm/word":      `{"name": "word", "dist-tags": {"latest": "1.2.3"}, "versions": {"1.2.3": {"name": "word", "version": "1.2.3"}}}`,
		"/pip/word/":     `<html><a href="word-1.2.3.tar.gz">word-1.2.3.tar.gz</a></html>`,
		"/git/info/refs": strings.Repeat("1", 40) + "\trefs/heads/trunk\n",
	}
	switch path := r.URL.Path; {
	case path == "/dump":
		fmt.Fprintln(w, r.Header, string(body))
	case strings.HasSuffix(path, "/chat/completions"):
		fmt.Fprintf(w, `{"choices": [{"message": {"content": "merged for %s"}}]}`, r.Header.Get("Authorization"))
	case private[path] != "" && r.Header.Get("Key") == "secret":
		fmt.Fprint(w, private[path])
	case path == "/":
		fmt.Fprintf(w, "echo[%s]", r.Header.Get("Key"))
	default:
		http.NotFound(w, r)
	}
}

// listenAsNameServer takes the address of the host's first name server, in the private namespace.
func listenAsNameServer(t *testing.T) net.PacketConn {
	conf, _ := os.ReadFile("/etc/resolv.conf") // without it, resolvers ask 127.0.0.1
	server := netip.MustParseAddr("127.0.0.1")
	for line := range strings.Lines(string(conf)) {
		if fields := strings.Fields(line); len(fields) > 1 && fields[0] == "nameserver" {
			server = netip.MustParseAddr(fields[1])
			break
		}
	}
	if !server.IsLoopback() {
		must(t, exec.Command("ip", "address", "add", server.String(), "dev", "lo").Run())
		t.Cleanup(func() { must(t, exec.Command("ip", "address", "del", server.String(), "dev", "lo").Run()) })
	}
	conn, err := net.ListenPacket("udp", netip.AddrPortFrom(server, 53).String())
	must(t, err)
	t.Cleanup(func() { conn.Close() })
	return conn
}

func (e edge) serveDNS(t *testing.T) {
	conn := listenAsNameServer(t)
	go func() {
		for packet := make([]byte, 1500); ; {
			n, from, err := conn.ReadFrom(packet)
			var m dnsmessage.Message
			if err != nil || m.Unpack(packet[:n]) != nil {
				return
			}
			m.Response, m.RecursionAvailable, m.Additionals = true, true, nil
			q, address := m.Questions[0], siteIP
			header := dnsmessage.ResourceHeader{Name: q.Name, Class: dnsmessage.ClassINET}
			if q.Name.String() == "remote.test." {
				address = remoteIP
			}
			if text, err := os.ReadFile(filepath.Join(e.txt, strings.TrimSuffix(q.Name.String(), "."))); err == nil && q.Type == dnsmessage.TypeTXT {
				m.Answers = []dnsmessage.Resource{{Header: header, Body: &dnsmessage.TXTResource{TXT: []string{string(text)}}}}
			} else if q.Type == dnsmessage.TypeA {
				m.Answers = []dnsmessage.Resource{{Header: header, Body: &dnsmessage.AResource{A: netip.MustParseAddr(address).As4()}}}
			}
			if reply, err := m.Pack(); err == nil {
				_, _ = conn.WriteTo(reply, from)
			}
		}
	}()
}

func TestEdge(t *testing.T) {
	e := newEdge(t)
	for _, test := range []struct {
		name string
		run  func(edge, *testing.T)
	}{{"egress", edge.egress}, {"tls", edge.tls}, {"standby", edge.standby}} {
		t.Run(test.name, func(t *testing.T) {
			e.api.t = t
			test.run(e, t)
		})
	}
	e.api.t = t
	for name, test := range edgeCases {
		t.Run(name, func(t *testing.T) { test(t, e.Cluster) })
	}
}

var edgeCases = map[string]commonCase{"openai": openAIAgents, "browser": hotReload}

func (e edge) egress(t *testing.T) {
	networkRules(t, e.Cluster, siteIP, func() {
		pid := e.Status().ControlPlane.Pid
		e.must(syscall.Kill(pid, syscall.SIGKILL))
		e.Gone(pid)
		http.DefaultClient.CloseIdleConnections()
	})
	e.Do("sandbox", "create", "plain", "--memory", "256")
	wantOutput(t, e.Cluster, "plain", `basename $SSL_CERT_FILE`, "ca.pem") // of builds.json
	e.Do("sandbox", "delete", "plain")
}

// networkRules needs serveSite at an address, as api.test and other.test. restart replaces the process of the proxy.
func networkRules(t *testing.T, c *cluster.Cluster, address string, restart func()) {
	api := bl{t: t, env: read[map[string]string](t, c, "env")}
	// curl exits with 6 if a name does not resolve, and with 28 on a timeout.
	reach := func(want string) {
		t.Helper()
		wantOutput(t, c, "fenced", `for to in api.test other.test "`+address+` -m 3"; do curl -s https://$to || printf $?; echo; done`, want)
	}
	cases(t, c, withScript(python(t), "network.py"))
	reach("echo[secret] 6 28")
	wantOutput(t, c, "fenced", `python3 -c 'import urllib.request as u; print(u.urlopen("https://api.test").read().decode())'; env | grep -c =secret`+
		`; node -e 'require("https").get("https://api.test", (r) => r.pipe(process.stdout))'`, "echo[secret] 0 echo[secret]")
	restart()
	reach("echo[secret] 6 28")
	cases(t, c, withScript(javascript(t), "network.mjs"))
	reach("6 echo[] 28")
	for _, step := range [][2]string{
		{`{"proxy": {"routing": [{"destinations": ["other.test"], "headers": {"Key": "plain"}}]}}`, "echo[] echo[plain] echo[]"},
		{`{}`, "echo[] echo[] echo[]"},
	} {
		api.ask("PUT", api.env["BL_API_URL"]+"/sandboxes/fenced", `{"spec": {"network": `+step[0]+`}}`, nil)
		reach(step[1])
	}
	do(t, c, "sandbox", "delete", "fenced")

	// A sandbox that started without rules gets a route, and keeps its files and variables.
	api.ask("POST", api.env["BL_API_URL"]+"/sandboxes",
		`{"metadata": {"name": "fenced"}, "spec": {"runtime": {"image": "blaxel/node", "memory": 512, "envs": [{"name": "PIP_CERT", "value": "mine"}]}}}`, nil)
	wantOutput(t, c, "fenced", `echo kept >/tmp/f`, "")
	api.ask("PUT", api.env["BL_API_URL"]+"/sandboxes/fenced",
		`{"spec": {"network": {"proxy": {"routing": [{"destinations": ["api.test"], "headers": {"Key": "late"}}]}}}}`, nil)
	reach("echo[late] echo[] echo[]")
	wantOutput(t, c, "fenced", `cat /tmp/f; echo $PIP_CERT`, "kept mine")
	do(t, c, "sandbox", "delete", "fenced")
}

func (e edge) tls(t *testing.T) {
	client := http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: e.roots}}}
	expect := func(method, url, body, want string) {
		t.Helper()
		req, err := http.NewRequest(method, url, strings.NewReader(body))
		e.must(err)
		req.Header.Set("Authorization", "Bearer "+e.api.env["BL_API_KEY"])
		res, err := client.Do(req)
		e.must(err)
		defer res.Body.Close()
		if text, err := io.ReadAll(res.Body); !strings.Contains(string(text), want) {
			t.Errorf("%s: %s, %v; want %s", url, text, err, want)
		}
	}
	const api, gateway = "https://api.test:8400/v0/sandboxes", "https://api.test:8401/default/sandboxes/secure"
	expect("POST", api, `{"metadata": {"name": "secure"}, "spec": {"runtime": {"memory": 256}}}`, gateway)
	expect("POST", gateway+"/process", `{"command": "python3 -m http.server 3000 -d /etc", "waitForPorts": [3000]}`, "running")
	expect("POST", api+"/secure/previews",
		`{"metadata": {"name": "p"}, "spec": {"port": 3000, "public": true, "customDomain": "shop.apps.test"}}`,
		"https://shop.apps.test:8401")
	expect("GET", "https://shop.apps.test:8401/hostname", "", "secure")
	e.Do("sandbox", "delete", "secure")
	expect("GET", "https://shop.apps.test:8401/hostname", "", "no preview")
}

// standby covers agents, a restart of the control plane, and graceful deletion.
func (e edge) standby(t *testing.T) {
	e.Do("deploy", projectDir(t, map[string]string{
		"Dockerfile":  "FROM tiny\nRUN echo hello >/index.html\nCMD /bin/busybox httpd -f -p $PORT",
		"blaxel.toml": "type = 'agent'\nname = 'sleepy'\nruntime.memory = 128",
	}))
	e.api.ask("POST", e.api.env["BL_API_URL"]+"/sandboxes",
		`{"metadata": {"name": "graceful"}, "spec": {"runtime": {"memory": 256, "terminationGracePeriodSeconds": 3600}}}`, nil)
	e.api.ask("POST", e.api.env["BL_RUN_URL"]+"/default/sandboxes/graceful/process", `{"command": "sleep 3600"}`, nil)
	asleep := func() {
		e.Eventually("both to be frozen", func() bool {
			ids, err := os.ReadDir(filepath.Join(e.Data, "sandboxes", "sandboxes"))
			e.must(err)
			frozen := 0
			for _, id := range ids {
				for _, root := range []string{"/sys/fs/cgroup", "/sys/fs/cgroup/unified"} {
					events, _ := os.ReadFile(filepath.Join(root, "agentdrive", id.Name(), "cgroup.events"))
					frozen += strings.Count(string(events), "frozen 1")
				}
			}
			return frozen == 2
		})
	}
	asleep()
	pid := e.Status().ControlPlane.Pid
	e.must(syscall.Kill(pid, syscall.SIGKILL))
	e.Gone(pid)
	http.DefaultClient.CloseIdleConnections()
	for range 2 {
		e.api.timeGet(e.api.env["BL_RUN_URL"] + "/default/agents/sleepy/index.html")
		asleep()
	}
	e.Do("agent", "delete", "sleepy")
	e.Do("sandbox", "delete", "graceful")
	e.api.listed("sandboxes", "graceful", false)
}

func openAIAgents(t *testing.T, c *cluster.Cluster) {
	program := pythonWith(t, "testdata/openai")
	for _, name := range []string{"cases.py", "loopback.py"} {
		must(t, exec.Command("cp", filepath.Join("testdata/python", name), filepath.Dir(program[len(program)-1])).Run())
	}
	cases(t, c, program)
}

func hotReload(t *testing.T, c *cluster.Cluster) {
	chromium, err := exec.LookPath("chromium")
	if err != nil {
		t.Fatalf("%v; `make test-long` installs it", err)
	}
	program := javascriptWith(t, "testdata/browser")
	dir := filepath.Dir(program[1])
	must(t, exec.Command("cp", "testdata/js/cases.mjs", dir).Run())
	do(t, c, "sandbox", "create", "vite", "--image", "blaxel/node", "--memory", "1024")
	const install = `tar -chf - node_modules/vite node_modules/*rolldown node_modules/lightningcss* node_modules/detect-libc node_modules/postcss \
		node_modules/nanoid node_modules/pico* node_modules/source-map-js node_modules/tinyglobby node_modules/fdir |
		"$0" sandbox exec vite --data "$1" 'mkdir /app && tar -xoC /app'`
	if r := cluster.Exec(t.Context(), dir, casesLimit, nil, "sh", "-c", install, c.Bin(), c.Data); r.Code != 0 {
		t.Fatal(r)
	}
	cases(t, c, append(program, chromium))
	do(t, c, "sandbox", "delete", "vite")
}
