//go:build long

package clients

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/testnet"
)

// remoteIP is a server in a namespace of its own, so that traffic to it is forwarded.
const remoteIP = "203.0.113.2"

// serveRemote responds with the address of each client.
func (e edge) serveRemote(t *testing.T) {
	created := make(chan int)
	listener := make(chan net.Listener)
	go func() {
		runtime.LockOSThread() // the thread ends with the goroutine
		defer close(listener)
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			t.Error(err)
			close(created)
			return
		}
		created <- unix.Gettid()
		l, err := net.Listen("tcp4", ":80")
		if err != nil {
			t.Error(err)
		}
		listener <- l
	}()
	const link = `ip link add remote type veth peer name eth0 netns $0; ip link set remote up
		for n in 1 10 11; do ip address add 203.0.113.$n/24 dev remote; done
		nsenter -n -t $0 sh -ec 'ip address add ` + remoteIP + `/24 dev eth0; ip link set eth0 up'`
	out, err := exec.Command("sh", "-ec", link, strconv.Itoa(<-created)).CombinedOutput()
	l := <-listener
	if err != nil || l == nil {
		t.Fatalf("%v: %s", err, out)
	}
	t.Cleanup(func() { e.must(exec.Command("ip", "link", "del", "remote").Run()); l.Close() })
	go http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		host, _, _ := net.SplitHostPort(r.RemoteAddr)
		fmt.Fprint(w, host)
	}))
}

// offerNewProgram makes every sandbox look outdated to system.upgrade.
func (e edge) offerNewProgram() {
	e.must(exec.Command("cp", "--remove-destination", e.Bin(), filepath.Join(e.Data, "controlplane/inside/agentdrive")).Run())
}

func (e edge) addTemplates(t *testing.T) {
	kept := filepath.Join(cache(t), "templates")
	build := testnet.Installer(e.Bin(), "image", "build-base", "blaxel/jupyter-server", "blaxel/nextjs", "--data", kept)
	if r := cluster.Exec(t.Context(), t.TempDir(), 30*time.Minute, nil, build...); r.Code != 0 {
		t.Fatal(r)
	}
	e.must(exec.Command("cp", "-a", "--reflink=auto", kept+"/images/blobs", kept+"/images/refs", e.Data+"/images").Run())
}

// exampleCases need serveSite at siteIP, and a name server with the TXT records of a directory.
func exampleCases(txt string, exceptions map[string]string) map[string]commonCase {
	run := func(t *testing.T, c *cluster.Cluster, program []string) {
		rules, err := filepath.Abs("testdata/rules.json")
		must(t, err)
		skipped, err := json.Marshal(exceptions)
		must(t, err)
		cases(t, c, slices.Concat([]string{"env", "EXCEPTIONS=" + string(skipped)}, program, []string{rules, txt}))
	}
	return map[string]commonCase{
		"javascript": func(t *testing.T, c *cluster.Cluster) { run(t, c, withScript(javascript(t), "examples.mjs")) },
		"python":     func(t *testing.T, c *cluster.Cluster) { run(t, c, withScript(python(t), "examples.py")) },
	}
}

// TestExamples covers the examples of the public documentation that TestClients has no time for.
func TestExamples(t *testing.T) {
	e := newEdge(t, "--egress-addresses", "203.0.113.10/31", "--public-ips", "203.0.113.1")
	e.serveRemote(t)
	e.addTemplates(t)
	e.offerNewProgram()
	for name, test := range exampleCases(e.txt, map[string]string{}) {
		t.Run(name, func(t *testing.T) { test(t, e.Cluster) })
	}
	t.Run("withdrawn-address", func(t *testing.T) {
		api := e.api.env["BL_API_URL"]
		e.api.ask("POST", api+"/vpcs/default/egressgateways", `{"metadata": {"name": "g"}}`, nil)
		e.api.ask("POST", api+"/vpcs/default/egressgateways/g/ips", `{"metadata": {"name": "a"}}`, nil)
		e.api.ask("POST", api+"/sandboxes", `{"metadata": {"name": "fixed"}, "spec": {"network": {"egress": {"gateway": "g"}}}}`, nil)
		const whoAmI = "curl -s -m 3 " + remoteIP + " || echo $?"
		wantOutput(t, e.Cluster, "fixed", whoAmI, "203.0.113.10")
		e.Do("down")
		e.Up()
		wantOutput(t, e.Cluster, "fixed", whoAmI, "203.0.113.10")
		e.Do("down")
		e.Do("up", "--detach", "--egress-addresses", "203.0.113.11")
		e.Eventually("the sandbox to be refused", func() bool {
			var sandbox struct{ Events []struct{ Message string } }
			e.api.ask("GET", read[map[string]string](t, e.Cluster, "env")["BL_API_URL"]+"/sandboxes/fixed", "", &sandbox)
			return strings.Contains(fmt.Sprint(sandbox), "no longer in this host's --egress-addresses")
		})
	})
}

// needGVisor skips unless the host has these programs. No package has a version that works.
func needGVisor(t *testing.T, programs ...string) {
	for _, program := range programs {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("%v; install a release of gVisor", err)
		}
	}
}

func TestGVisor(t *testing.T) {
	cluster.Need(t)
	needGVisor(t, "runsc")
	e := newEdge(t, "--sandbox-runtime", "runsc")
	e.offerNewProgram()
	t.Run("kernel", func(t *testing.T) {
		e.Do("sandbox", "create", "kernel", "--memory", "256")
		wantOutput(t, e.Cluster, "kernel", "dmesg | grep -c 'Starting gVisor'", "1")
		e.Do("sandbox", "delete", "kernel")
	})
	for name, test := range map[string]func(edge, *testing.T){"standby": edge.standby, "egress": edge.egress} {
		t.Run(name, func(t *testing.T) {
			e.api.t = t
			test(e, t)
		})
	}
	e.api.t = t
	t.Run("javascript", func(t *testing.T) { cases(t, e.Cluster, withScript(javascript(t), "gvisor.mjs")) })
	t.Run("sandbox-files", func(t *testing.T) { savedFiles(t, e.Cluster) })
	t.Run("sandbox-storage", func(t *testing.T) { savedStorage(t, e.Cluster) })
	t.Run("agents", func(t *testing.T) { agentsAndFunctions(t, e.Cluster) })
	t.Run("jobs", func(t *testing.T) { jobCommands(t, e.Cluster) })
	t.Run("nested", func(t *testing.T) { nested(t, e.Cluster) })
}
