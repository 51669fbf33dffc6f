//go:build long

package clients

import (
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

const (
	kubeSiteIP = siteIP

	fullPool = `kubectl -n ad-workloads get pods -l 'agentdrive/pool,!agentdrive/name' --field-selector status.phase=Running -o name | wc -l | grep -x 3`

	startCounting = `setsid sh -c 'while sleep 0.1; do echo >>/count; done' >/dev/null 2>&1 & until test -e /count; do sleep 0.1; done`
	awaitCounting = `n=$(wc -l </count); until [ $(wc -l </count) -gt $n ]; do sleep 0.1; done`
)

// serveSite also writes the certificate, which the image of the servers trusts.
func (k *kube) serveSite(t *testing.T) {
	k.sh(t, `ip addr add "$2/32" dev cluster; openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=site \
		-addext "subjectAltName=DNS:api.test,DNS:other.test,DNS:*.apps.test,IP:$2" -keyout "$1/site.key" -out "$1/site.crt"`, k.dir, kubeSiteIP)
	l, err := net.Listen("tcp", kubeSiteIP+":443")
	must(t, err)
	t.Cleanup(func() { l.Close() })
	go http.ServeTLS(l, http.HandlerFunc(serveSite), k.dir+"/site.crt", k.dir+"/site.key")
}

func (k *kube) restartNodeAgents(t *testing.T) {
	k.sh(t, `kubectl -n storage delete pod -l app.kubernetes.io/component=node; kubectl -n storage rollout status daemonset/ad-node --timeout=3m`)
}

func (k *kube) restartMounters(t *testing.T) {
	k.sh(t, `kubectl -n storage delete pod -l app.kubernetes.io/component=mounter
		kubectl -n storage wait daemonset/ad-mounter --for=jsonpath='{.status.numberReady}'=2 --timeout=3m`)
}

// onNode runs a script in the pod of a node's agent, which sees the node's files in /proc/1/root.
func (k *kube) onNode(t *testing.T, node, script string) string {
	return k.sh(t, `pod=$(kubectl -n storage get pods -l app.kubernetes.io/component=node --field-selector "spec.nodeName=$1" -o name)
		kubectl -n storage exec "$pod" -c agent -- sh -ec "$2"`, node, script)
}

// awaitFrozen waits for standby, and has the kernel confirm it.
func (k *kube) awaitFrozen(t *testing.T, c *cluster.Cluster, sandbox string) {
	b := bl{t: t, env: read[map[string]string](t, c, "env")}
	c.Eventually("standby", func() bool { return b.state(sandbox) == "STANDBY" })
	node, id, _ := strings.Cut(k.podOf(t, sandbox, "{.spec.nodeName} {.status.containerStatuses[0].containerID}"), " containerd://")
	k.onNode(t, node, `grep -x 'frozen 1' "$(find /proc/1/root/sys/fs/cgroup -path '*/`+id+`/cgroup.events')"`)
}

func podEgress(t *testing.T, k *kube, c *cluster.Cluster) {
	networkRules(t, c, kubeSiteIP, func() {
		k.restartNodeAgents(t)
		k.until(t, `"$1" sandbox exec fenced 'curl -sf https://api.test'`, c.Bin())
	})
	b := bl{t: t, env: read[map[string]string](t, c, "env")}
	const rules = `"network": {"allowedDomains": ["api.test"]}`
	b.ask("POST", b.env["BL_API_URL"]+"/sandboxes", `{"metadata": {"name": "closed"}, "spec": {"runtime": {"image": "blaxel/node", "memory": 256}, `+rules+`}}`, nil)
	defer do(t, c, "sandbox", "delete", "closed")
	wantOutput(t, c, "closed", `curl -s -o /dev/null -w '%{http_code} ' $BL_API_URL/drives; curl -sm 2 `+kubeSiteIP+`:443 || echo $?`, "401 28")
}

// warmPool uses the pool of values.yaml more often than it has pods.
func warmPool(t *testing.T, k *kube, c *cluster.Cluster) {
	do(t, c, "drive", "create", "warm")
	do(t, c, "volume", "create", "warm", "--size", "32M")
	var pods []string
	var create, both []time.Duration
	for i := range 5 {
		k.until(t, fullPool)
		name := fmt.Sprint("warm", i)
		took := cases(t, c, append(withScript(javascript(t), "pool.mjs"), name))
		create, both = append(create, took["create"]), append(both, took["create"]+took["mount"])
		wantOutput(t, c, name, "hostname; grep -c "+name+" /etc/hosts; ls /used 2>/dev/null; touch /used; echo | tee -a /d/n >>/v/n; cat /d/n /v/n | wc -l",
			fmt.Sprint(name, " 1 ", 2*i+2))
		pod := k.podOf(t, name, "{.metadata.name}")
		if !strings.HasPrefix(pod, "ad-pool-") || slices.Contains(pods, pod) {
			t.Errorf("got the pod %q after %v", pod, pods)
		}
		pods = append(pods, pod)
		do(t, c, "sandbox", "delete", name)
	}
	t.Logf("SandboxInstance.create with a volume: median %.0f ms of %v; with drives.mount: median %.0f ms of %v",
		medianMillis(create), create, medianMillis(both), both)
}

// restarts replaces the leader and the node agents, while a sandbox from the pool is in standby.
func restarts(t *testing.T, k *kube, c *cluster.Cluster) {
	b := bl{t: t, env: read[map[string]string](t, c, "env")}
	b.ask("POST", b.env["BL_API_URL"]+"/sandboxes", `{"metadata": {"name": "counter"},
		"spec": {"runtime": {"image": "busybox", "memory": 192, "storageMb": 32}, "network": {"allowedDomains": ["api.test"]}}}`, nil)
	defer do(t, c, "sandbox", "delete", "counter")
	wantOutput(t, c, "counter", startCounting, "")
	pod := k.podOf(t, "counter", "{.metadata.name}")
	standby := func() { k.awaitFrozen(t, c, "counter") }
	const continues = awaitCounting + `
		nc -w 1 ` + kubeSiteIP + ` 443 </dev/null 2>&1; nslookup api.test | grep -c 198.19`

	standby()
	k.restartNodeAgents(t)
	leader, follower := k.leader(t)
	b.ask("GET", "http://"+follower+":7401/default/sandboxes/counter/health", "", nil)
	k.until(t, `"$1" sandbox exec counter 'nslookup api.test'`, c.Bin())
	wantOutput(t, c, "counter", continues, "nc: timed out 1")

	standby()
	k.sh(t, `kubectl -n storage delete $(kubectl -n storage get pods -o name --field-selector status.podIP="$1")`, leader)
	k.leader(t)
	http.DefaultClient.CloseIdleConnections()
	wantOutput(t, c, "counter", continues, "nc: timed out 1")
	standby()
	if now := k.podOf(t, "counter", "{.metadata.name}"); now != pod || !strings.HasPrefix(pod, "ad-pool-") {
		t.Errorf("the pod was %s, and is %s", pod, now)
	}
}
