//go:build long

package clients

import (
	"testing"

	"agentdrive/bench/cluster"
)

// mountMemory checks what the node's mount daemon learns from outside its pod: the chart's budget,
// the size of a sandbox, and that the sandbox is in standby.
func mountMemory(t *testing.T, k *kube, c *cluster.Cluster) {
	do(t, c, "drive", "create", "cached")
	do(t, c, "sandbox", "create", "cached", "--image", "busybox", "--memory", "160", "--drive", "cached=/data")
	do(t, c, "sandbox", "exec", "cached", "cd /data; for i in $(seq 500); do echo $i >$i; done; cat * >/dev/null")
	pod := k.sh(t, `kubectl -n storage get pods -o name -l app.kubernetes.io/component=mounter --field-selector "spec.nodeName=$1"`,
		k.podOf(t, "cached", "{.spec.nodeName}"))
	const metric = `kubectl -n storage exec "$1" -- agentdrive stats --all | awk -v name="$2" '$1 == name { sum += $NF } END { print sum }'`
	k.sh(t, `set -x; (( $(`+metric+`) == 768 << 20 ))`, pod, "mounter_memory_budget_bytes")
	k.sh(t, `set -x; (( $(`+metric+`) >= 500 ))`, pod, "client_leases")
	k.sh(t, `kubectl -n storage exec "$1" -- sh -c 'cat "$AGENTDRIVE_DATA/logs/mounter.log"' | grep -E "budget_bytes.{1,2}$((160 << 20))"`, pod)

	k.until(t, `set -x; (( $(`+metric+`) < 10 ))`, pod, "client_leases") // after two minutes of standby
	wantOutput(t, c, "cached", "cat /data/* | wc -l", "500")
	do(t, c, "sandbox", "delete", "cached")
	do(t, c, "drive", "delete", "cached")
}
