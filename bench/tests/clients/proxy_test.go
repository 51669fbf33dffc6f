package clients

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"agentdrive/bench/cluster"
	"agentdrive/internal/retry"
	"agentdrive/internal/testing/need"
)

// The URLs of the shipped configurations. Clients find their names in an /etc/hosts of their own.
const publicAPI, publicGateway = "https://drive.example.org", "https://run.example.org"

const laptopLink = "laptop0"

// proxiedSite is a cluster for a reverse proxy, as docs/operations/reverse-proxy.md sets it up.
type proxiedSite struct {
	*cluster.Cluster
	admin bl     // does not use the proxy
	dir   string // of the certificate and the proxy's files
}

func newProxiedSite(t *testing.T, flags ...string) proxiedSite {
	tools, err := filepath.Abs("../../../bin/tools")
	must(t, err)
	t.Setenv("PATH", os.Getenv("PATH")+":"+tools)
	cluster.Need(t, "nginx", "openssl", "ip", "tc", "curl")
	bin, err := cluster.Build(t.TempDir())
	must(t, err)
	c := cluster.New(t, cluster.Options{Bin: bin, Platform: append([]string{
		"--api", "127.0.0.1:0", "--gateway", "127.0.0.1:0", "--api-url", publicAPI, "--gateway-url", publicGateway,
	}, flags...)})
	images(t, bin, c.Data)
	c.Up()
	c.WaitFor("healthy")
	if text := do(t, c, "status"); !strings.Contains(text, publicAPI) || !strings.Contains(text, publicGateway) {
		t.Errorf("status lacks the public URLs:\n%s", text)
	}
	s := proxiedSite{c, bl{t: t, env: read[map[string]string](t, c, "env")}, t.TempDir()}
	s.shell(t, `openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=agentdrive -keyout privkey.pem -out fullchain.pem \
		-addext 'subjectAltName=DNS:drive.example.org,DNS:run.example.org,DNS:*.preview.localhost'`)
	return s
}

func (s proxiedSite) shell(t *testing.T, script string) {
	t.Helper()
	if r := cluster.Exec(context.Background(), s.dir, casesLimit, nil, "sh", "-ec", script); r.Code != 0 {
		t.Fatal(r)
	}
}

// shipped returns a configuration with this site's ports and files, and with further pairs of old and new text.
func (s proxiedSite) shipped(t *testing.T, name string, edits ...string) string {
	text, err := os.ReadFile("../../../docs/proxy/" + name)
	must(t, err)
	return strings.NewReplacer(append(edits, "/etc/agentdrive/tls", s.dir, "preview.example.org", "preview.localhost",
		"127.0.0.1:7400", strings.TrimPrefix(s.admin.env["BL_APP_URL"], "http://"),
		"127.0.0.1:7401", strings.TrimPrefix(s.admin.env["BL_RUN_URL"], "http://"))...).Replace(string(text))
}

func (s proxiedSite) startNginx(t *testing.T, edits ...string) (stop func()) {
	config := "user root; daemon off; master_process off; pid pid; events {}\nhttp {\naccess_log off; gzip on;\n"
	for _, kind := range []string{"client_body", "proxy", "fastcgi", "uwsgi", "scgi"} {
		config += kind + "_temp_path temp;\n"
	}
	return s.startProxy(t, config+s.shipped(t, "nginx.conf", edits...)+"}", "nginx", "-p", s.dir, "-e", "stderr", "-c", "config")
}

func (s proxiedSite) startProxy(t *testing.T, config string, args ...string) (stop func()) {
	must(t, os.WriteFile(filepath.Join(s.dir, "config"), []byte(config), 0o600))
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir, cmd.Env, cmd.Stderr = s.dir, []string{"HOME=" + s.dir}, t.Output()
	must(t, cmd.Start())
	stop = sync.OnceFunc(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	t.Cleanup(stop)
	s.shell(t, "for i in $(seq 300); do curl -s --noproxy '*' --cacert fullchain.pem --connect-to ::127.0.0.1: "+publicAPI+" && exit; sleep 0.1; done; exit 1")
	return stop
}

// newLaptop returns a laptop that has logged in, over a link of 10 Mbit/s.
func (s proxiedSite) newLaptop(t *testing.T) laptop {
	l := newOfflineLaptop(t, s.Cluster, publicAPI)
	s.shell(t, fmt.Sprintf(`link=%s pid=%d home=%s shape='root tbf rate 10mbit burst 16kb latency 80ms'
		cp fullchain.pem $home/.certificate
		echo 192.0.2.129 drive.example.org run.example.org >$home/.hosts
		echo 'connect-to "::192.0.2.129:"' >$home/.curlrc # /etc/hosts has no wildcards for previews
		ip link add $link type veth peer name eth0 netns $pid
		ip address add 192.0.2.129/29 dev $link; ip link set $link up; tc qdisc add dev $link $shape
		nsenter --target $pid --net --mount sh -ec "
			ip address add 192.0.2.130/29 dev eth0; ip link set eth0 up; tc qdisc add dev eth0 $shape
			mount --bind $home/.hosts /etc/hosts; mount --bind $home/.certificate /etc/ssl/certs/ca-certificates.crt"`, laptopLink, l.pid, l.home))
	t.Cleanup(func() { s.shell(t, "ip link delete "+laptopLink) })
	l.want("echo "+newAccount(s.admin, "learner").key+" | agentdrive login $URL", "learner")
	return l
}

// failLinkAfter takes the laptop's link down for a time, once the laptop has sent some bytes. await fails if it never has.
func failLinkAfter(t *testing.T, sent uint64, outage time.Duration) (await func()) {
	ctx, cancel := context.WithCancel(t.Context())
	result := make(chan error, 1)
	go func() {
		for retry.Sleep(ctx, 20*time.Millisecond) == nil {
			if link, err := netlink.LinkByName(laptopLink); err == nil && link.Attrs().Statistics.RxBytes >= sent {
				err = netlink.LinkSetDown(link)
				time.Sleep(outage) // the length of the fault
				result <- errors.Join(err, netlink.LinkSetUp(link))
				return
			}
		}
		result <- errors.New("the laptop has sent too little for the outage to begin")
	}()
	return func() {
		cancel()
		if err := <-result; err != nil {
			t.Error(err)
		}
	}
}

// A change of address leaves all connections open and silent.
func TestMountSurvivesAChangeOfNetwork(t *testing.T) {
	need.Time(t)
	s := newProxiedSite(t)
	s.startNginx(t)
	l := s.newLaptop(t)
	l.want("agentdrive drive create work; mkdir m; agentdrive mount work m; echo before >m/f; sync m/f", "mounted")
	defer l.run("agentdrive umount --force m")
	s.shell(t, fmt.Sprintf("nsenter --target %d --net sh -ec 'ip address flush dev eth0; ip address add 192.0.2.131/29 dev eth0'", l.pid))
	l.want("echo after >>m/f; sync m/f; agentdrive umount m; agentdrive cat work:/f", "before after")
}
