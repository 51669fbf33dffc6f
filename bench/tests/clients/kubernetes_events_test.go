//go:build long

package clients

import (
	"testing"

	"agentdrive/bench/cluster"
)

const (
	prepareEdits = `cd /data && echo old | tee rewritten source removed >/dev/null && sync rewritten source removed .`
	// watchEdits makes no call on the mount other than adding its watch.
	watchEdits = `node -e 'fs.watch("/data", (kind, name) => console.log(kind, name)); console.log("watching")'`
	makeEdits  = `cd /data && echo new >created && echo new >rewritten && mv source target && rm removed`
	editEvents = "rename created\nchange rewritten\nrename source\nrename target\nrename removed"
)

// wantEdits makes each kind of change once, and waits until the output of watchEdits has its event.
func (k *kube) wantEdits(t *testing.T, edit func(), printOutput string, args ...string) {
	k.until(t, `output=$(`+printOutput+`); grep -x watching <<<"$output"`, args...)
	edit()
	k.until(t, `output=$(`+printOutput+`); echo "$output"
		while read -r event; do grep -qx "$event" <<<"$output"; done <<<"`+editEvents+`"`, args...)
}

// csiEvents checks that a pod with a default volume gets inotify events for the changes of another node.
func csiEvents(t *testing.T, k *kube) {
	k.claim(t, "watched", "storageClassName: agentdrive-drive, accessModes: [ReadWriteMany], resources: {requests: {storage: 16Mi}}")
	k.pod(t, "editor", "node2", "watched")
	edit := func(script string) { k.sh(t, `kubectl exec editor -- sh -c "$1"`, script) }
	edit(prepareEdits)
	k.apply(t, `kind: Pod
apiVersion: v1
metadata: {name: watcher}
spec:
  nodeSelector: {kubernetes.io/hostname: node1}
  terminationGracePeriodSeconds: 1
  securityContext: {runAsUser: 1000}
  containers: [{name: c, image: "%s/base:node", command: [sh, -c, %q], volumeMounts: [{name: v, mountPath: /data}]}]
  volumes: [{name: v, persistentVolumeClaim: {claimName: watched}}]`, testRegistry, watchEdits)
	k.wantEdits(t, func() { edit(makeEdits) }, `kubectl logs watcher`)
	k.remove(t, "watched", "editor watcher")
}

// sandboxEvents checks the same for the drive of a sandbox.
func sandboxEvents(t *testing.T, k *kube, c *cluster.Cluster) {
	do(t, c, "drive", "create", "watched")
	do(t, c, "sandbox", "create", "editor", "--image", "busybox", "--memory", "256", "--drive", "watched=/data")
	do(t, c, "sandbox", "exec", "editor", prepareEdits)
	do(t, c, "sandbox", "create", "watcher", "--image", "blaxel/node", "--memory", "256", "--drive", "watched=/data")
	do(t, c, "sandbox", "exec", "watcher", "setsid "+watchEdits+" </dev/null >/events 2>&1 &")
	k.wantEdits(t, func() { do(t, c, "sandbox", "exec", "editor", makeEdits) }, `"$1" sandbox exec watcher 'cat /events'`, c.Bin())
	do(t, c, "sandbox", "delete", "watcher")
	do(t, c, "sandbox", "delete", "editor")
	do(t, c, "drive", "delete", "watched")
}
