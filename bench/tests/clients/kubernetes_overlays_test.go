//go:build long

package clients

import (
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

// podOverlays follows two sandboxes from the pool, with and without storage, through the failures of a cluster.
func podOverlays(t *testing.T, k *kube, c *cluster.Cluster) {
	p := newOverlayProject(t, c, "quay")
	k.until(t, fullPool)
	const disk, volume = "quay-disk", "quay-volume"
	both := []string{disk, volume}
	create := []string{"sandbox", "create", "--image", "busybox", "--memory", "192", "--label", "suite=quay", "--drive-overlay", "quay=/app"}
	do(t, c, append(create, disk)...)
	do(t, c, append(create, volume, "--storage", "64M")...)
	wantCommit := func(sandbox, link string, args ...string) {
		t.Helper()
		fork := read[struct{ Fork string }](t, c, append([]string{"sandbox", "commit", sandbox}, args...)...).Fork
		if got := p.inDrive(fork, "echo $(cat link)"); got != link+"\n" {
			t.Errorf("drive %s has %q, want %q", fork, got, link)
		}
	}
	for _, s := range both {
		if pod := k.podOf(t, s, "{.metadata.name}"); !strings.HasPrefix(pod, "ad-pool-") {
			t.Errorf("%s has the pod %q", s, pod)
		}
		p.run(s, "echo 1 >>link; touch /dev/shm/old")
	}

	k.restartNodeAgents(t)
	k.killLeader(t)
	for _, s := range both {
		p.run(s, "echo 2 >>link; test -e /dev/shm/old")
		wantCommit(s, "one 1 2")
	}

	awaitNewPods := func() {
		for _, s := range both {
			k.until(t, `"$1" sandbox exec "$2" 'test ! -e /dev/shm/old && test -e /app/link && touch /dev/shm/old'`, c.Bin(), s)
		}
	}
	k.sh(t, `kubectl -n ad-workloads delete pod -l agentdrive/overlay`)
	awaitNewPods()
	if !p.hasLostChanges(disk) || p.hasLostChanges(volume) {
		t.Error("only the sandbox without storage must have an event about lost changes")
	}
	p.want(disk, "cat link", "one")
	refuses(t, c, "has lost its changes", "sandbox", "commit", disk)
	wantCommit(disk, "one", "--as", disk+"-2")

	p.run(volume, "echo 3 >>link; sync")
	k.restartMounters(t) // the base ends
	awaitNewPods()
	p.run(volume, "echo 4 >>link")

	p.permit("/src") // the sandboxes have no pods now
	refuses(t, c, "lost with the pod", "sandbox", "commit", disk)
	do(t, c, "sandbox", "commit", volume)
	p.permit("/")
	awaitNewPods()
	if got := p.inDrive(volume, "echo $(cat link)"); got != "one 1 2 3 4\n" {
		t.Errorf("the commit without a pod has %q", got)
	}
	p.run(volume, "echo 5 >>link")
	wantCommit(volume, "one 1 2 3 4 5")

	do(t, c, "sandbox", "delete", disk, volume)
	k.onNode(t, "node1", `for i in $(seq 90); do
			left=$(find "$AGENTDRIVE_DATA/overlays" -mindepth 2 -maxdepth 2; grep "$AGENTDRIVE_DATA/overlays" /proc/1/mounts || true)
			[ -n "$left" ] || exit 0; sleep 1
		done; echo "$left"; exit 1`)
}
