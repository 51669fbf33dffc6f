//go:build long

package clients

import (
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/testnet"
)

// useMachines switches the installation to emulated virtual machines until the test ends.
func useMachines(t *testing.T, k *kube, bin, image string) {
	ref := strings.TrimPrefix(image, testRegistry+"/") + "-vm"
	archive := filepath.Join(t.TempDir(), "image.tar")
	k.sh(t, `VM=1 "$@"`, testnet.Installer("../../../scripts/image", bin, archive)...)
	pushArchive(t, ref, archive, k.dir+"/site.crt")
	upgrade := func(flags string) {
		k.sh(t, helmInstall+flags+`; for o in deployment/ad-controlplane daemonset/ad-node; do kubectl -n storage rollout status $o --timeout=8m; done`, image)
		k.leader(t)
		http.DefaultClient.CloseIdleConnections()
	}
	t.Cleanup(func() {
		if !*kubeHold {
			upgrade("")
		}
	})
	// The nodes would convert every shared image, and an emulated boot needs its share of the processors.
	upgrade(` --set workloads.images.blaxel/base-image=null,workloads.images.blaxel/node=null,workloads.images.blaxel/py-app=null,workloads.pools=null` +
		` --set workloads.requestPercent=25,workloads.vm.enabled=true,workloads.vm.emulated=true,workloads.vm.hibernateAfter=5s,workloads.vm.image=` + testRegistry + "/" + ref)
}

// The counter keeps its files open, and its number only in memory.
const (
	startCounter = `setsid sh -c 'exec 3>>/d/count 4>>/v/count 5>>/count; n=0
		while n=$((n+1)); do for fd in 3 4 5; do echo $n $$ >&$fd; done; sleep 0.5; done' >/dev/null 2>&1 &
		until test -s /count; do sleep 0.1; done`
	checkCounter = `n=$(wc -l </count); until [ $(wc -l </count) -gt $n ]; do sleep 0.1; done
		for f in /d/count /v/count /count; do awk -v n=$n 'NR == 1 {pid = $2} $1 != NR || $2 != pid {bad = $0} END {print NR < n ? "short" : bad ? bad : "whole"}' $f; done`
	askPlatform = `wget -qO- --header "Authorization: Bearer $(echo $BL_CLIENT_CREDENTIALS | base64 -d | cut -d: -f2)" $BL_API_URL/sandboxes/$BL_NAME | grep -c DEPLOYED`
)

// machinePods takes a counting process through a drain, hibernation, a fork, and new leaders and node agents.
func machinePods(t *testing.T, k *kube, c *cluster.Cluster, bin, image string) {
	useMachines(t, k, bin, image)
	b := bl{t: t, env: read[map[string]string](t, c, "env")}
	run := b.env["BL_RUN_URL"] + "/default/sandboxes/vm"
	do(t, c, "volume", "create", "counted", "--size", "32M", "--region", "lab")
	b.ask("POST", b.env["BL_API_URL"]+"/drives", `{"metadata": {"name": "counted"}, "spec": {"region": "lab"}}`, nil)
	do(t, c, "sandbox", "create", "vm", "--image", "busybox", "--memory", "256", "--region", "lab", "--drive", "counted=/d", "--volume", "counted=/v")
	b.ask("POST", run+"/process", `{"name": "awake", "command": "sleep 100000", "keepAlive": true, "timeout": 0}`, nil)
	wantOutput(t, c, "vm", startCounter+"; grep -c cloud /proc/version", "1")
	wantOutput(t, c, "vm", "nc -w 30 10.99.0.11 7404 </dev/null && echo open; nc -w 1 10.99.0.12 7404 </dev/null 2>&1; true", "open nc: timed out")
	continues := func(sandbox, when string) {
		t.Helper()
		t.Log(when)
		wantOutput(t, c, sandbox, checkCounter, "whole whole whole")
		wantOutput(t, c, sandbox, askPlatform, "1")
	}
	continues("vm", "after its start")
	wantInPod(t, k, "node2")
	if r := k.try(`curl -s -o /dev/null -w '%{http_code}' -H "Authorization: Bearer $2" "$1/sandboxes/vm"`, b.env["BL_API_URL"],
		strings.TrimSpace(do(t, c, "sandbox", "exec", "vm", "echo $BL_CLIENT_CREDENTIALS | base64 -d | cut -d: -f2"))); r.Stdout != "401" {
		t.Errorf("the guest's credentials work outside it: %v", r)
	}

	k.restartNodeAgents(t)
	continues("vm", "after a restart of the node agents")

	defer k.sh(t, `kubectl uncordon node2; kubectl label node node1 region=local --overwrite`)
	k.sh(t, `kubectl label node node1 region=lab --overwrite; kubectl drain node2 --ignore-daemonsets --delete-emptydir-data --force --timeout=4m`)
	k.until(t, `kubectl -n ad-workloads get pods -l agentdrive/name=vm -o wide | grep 'Running.*node1'`) // without a request
	continues("vm", "after a drain")
	wantInPod(t, k, "node1")
	k.sh(t, `kubectl uncordon node2`)

	b.ask("PUT", b.env["BL_API_URL"]+"/sandboxes/vm", `{"metadata": {"name": "vm"}, "spec": {"network": {"allowedDomains": ["api.test"]}}}`, nil)
	b.ask("DELETE", run+"/process/awake/kill", "", nil)
	k.until(t, `test -z "$(kubectl -n ad-workloads get pods -l agentdrive/name=vm -o name)"`)
	refuses(t, c, "hibernated", "volume", "delete", "counted")
	leader, _ := k.leader(t)
	k.sh(t, `kubectl -n storage delete $(kubectl -n storage get pods -o name --field-selector status.podIP="$1")`, leader)
	_, follower := k.leader(t)
	http.DefaultClient.CloseIdleConnections()
	if state, pod := b.state("vm"), k.podOf(t, "vm", "{.metadata.name}"); state != "STANDBY" || pod != "" {
		t.Errorf("under a new leader, the hibernated sandbox is %s and has the pod %q", state, pod)
	}
	b.ask("GET", "http://"+follower+":7401/default/sandboxes/vm/health", "", nil)
	continues("vm", "after hibernation and a change of leader")
	wantOutput(t, c, "vm", `nc -w 1 `+kubeSiteIP+` 443 </dev/null 2>&1; nslookup api.test | grep -c 198.19`, "nc: timed out 1")

	do(t, c, "sandbox", "fork", "vm", "copy", "--drives")
	continues("copy", "in a fork")
	// A node that was given up terminates its pods like this when it returns.
	name, uid, _ := strings.Cut(k.podOf(t, "copy", "{.metadata.name} {.metadata.uid}"), " ")
	k.sh(t, `kubectl -n ad-workloads exec "$1" -- sh -c 'kill 1'`, name)
	c.Eventually("end of the unclaimed machine", func() bool { return !strings.Contains(k.qemuCgroups(t), uid) })
	do(t, c, "sandbox", "delete", "copy")
	continues("vm", "after a fork")
	do(t, c, "sandbox", "delete", "vm")
	do(t, c, "volume", "delete", "counted")
	if left := k.qemuCgroups(t); left != "" {
		t.Errorf("QEMU is left in %s", left)
	}
}

// qemuCgroups returns a line for each QEMU on the nodes.
func (k *kube) qemuCgroups(t *testing.T) string {
	return k.sh(t, `for pid in $(pgrep qemu-system); do grep -sm 1 -Ff <(sed 's,.*/,,' "$1/cgroups") /proc/$pid/cgroup || true; done`, k.dir)
}

func wantInPod(t *testing.T, k *kube, node string) {
	t.Helper()
	on, uid, _ := strings.Cut(k.podOf(t, "vm", "{.spec.nodeName} {.metadata.uid}"), " ")
	if groups := k.qemuCgroups(t); on != node || strings.Contains(groups, "\n") || !strings.Contains(groups, "pod"+uid) {
		t.Errorf("the pod %s is on %s, and QEMU is in %q", uid, on, groups)
	}
}
