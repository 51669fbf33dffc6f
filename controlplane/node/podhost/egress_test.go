package podhost

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/egress"
	"agentdrive/controlplane/node/internal/thread"
	"agentdrive/controlplane/node/network"
	"agentdrive/internal/testing/need"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newNamespace starts a process that has a network namespace of its own, and cannot administer it.
func newNamespace(t *testing.T) (pid int, ns *os.File) {
	cmd := exec.CommandContext(t.Context(), "setpriv", "--bounding-set", "-net_admin,-net_raw", "sh", "-c", "echo; exec sleep 600")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	out, err := cmd.StdoutPipe()
	check(t, err)
	check(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	_, err = bufio.NewReader(out).ReadString('\n')
	check(t, err)
	ns, err = os.Open(fmt.Sprintf("/proc/%d/ns/net", cmd.Process.Pid))
	check(t, err)
	t.Cleanup(func() { ns.Close() })
	return cmd.Process.Pid, ns
}

// Cilium replaces a Service's address by that of a backend in connect(2), so the pod's firewall sees only the backend.
func TestFilteredPodReachesThePlatformThroughASocketLoadBalancer(t *testing.T) {
	need.Network(t)
	need.Programs(t, "ip", "nsenter")
	const service, backend = "192.0.2.1:7400", "192.0.2.9:7400"
	pid, pod := newNamespace(t)
	_, cluster := newNamespace(t)
	setup := exec.Command("sh", "-ec", `pod="nsenter --net=/proc/self/fd/3" cluster="nsenter --net=/proc/self/fd/4"
		$pod ip link add eth0 type veth peer name eth0 netns /proc/self/fd/4
		$pod ip address add 192.0.2.2/24 dev eth0; $pod ip link set eth0 up; $pod ip link set lo up
		$cluster ip address add 192.0.2.1/24 dev eth0; $cluster ip address add 192.0.2.9/24 dev eth0; $cluster ip link set eth0 up`)
	setup.ExtraFiles = []*os.File{pod, cluster}
	if out, err := setup.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for _, address := range []string{service, backend, "192.0.2.9:22"} {
		var l net.Listener
		check(t, thread.InNetwork(cluster, func() (err error) { l, err = net.Listen("tcp4", address); return err }))
		defer l.Close()
		go func() {
			for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
				fmt.Fprint(conn, address)
				conn.Close()
			}
		}()
	}
	reach := func(address string, limit time.Duration) string {
		var conn net.Conn
		if err := thread.InNetwork(pod, func() (err error) { conn, err = net.DialTimeout("tcp4", address, limit); return err }); err != nil {
			return "nothing"
		}
		defer conn.Close()
		text, _ := io.ReadAll(conn)
		return string(text)
	}
	authority, err := egress.OpenAuthority(filepath.Join(t.TempDir(), "authority"))
	check(t, err)
	a, r := new(Agent), Request{Pod: "pod", Egress: Egress{
		Rules: &node.Egress{Allowed: []string{"example.org"}}, Platform: []netip.AddrPort{netip.MustParseAddrPort(service)},
	}}
	check(t, thread.InNetwork(cluster, func() error { return network.BlockHost(pod, []uint16{22, 7400}) }))
	check(t, a.setEgress(r, pid, authority))
	if got := reach(backend, 20*time.Second); got != service { // never the address that the workload has chosen
		t.Errorf("a connection to the backend reaches %s", got)
	}
	if got := reach("192.0.2.9:22", 200*time.Millisecond); got != "nothing" {
		t.Errorf("the pod reaches %s", got)
	}
	a.proxies.byPod[r.Pod].Remove(r.Pod) // as while the agent restarts
	if got := reach(service, time.Minute); got != service {
		t.Errorf("without the agent, a connection to the Service reaches %s", got)
	}
	r.Egress.Rules = nil
	check(t, a.setEgress(r, pid, authority))
	if got := reach(backend, time.Minute); got != backend {
		t.Errorf("without rules, a connection to the backend reaches %s", got)
	}
}
