//go:build long

package clients

import (
	"os/exec"
	"syscall"
	"testing"

	"agentdrive/internal/testing/need"
)

// startSnapshots gives the cluster what the chart looks for before it adds csi-snapshotter.
func (k *kube) startSnapshots(t *testing.T) {
	need.Programs(t, k.tools+"/csi-snapshotter", k.tools+"/snapshot-controller")
	k.sh(t, `kubectl apply -f "$1"; kubectl wait -f "$1" --for=condition=Established`, k.tools+"/snapshot-crds")
	pushProgram(t, "csi-snapshotter:v8.3.0", k.tools+"/csi-snapshotter") // the chart's default name
	controller := exec.Command(k.tools+"/snapshot-controller", "--kubeconfig", k.dir+"/kubeconfig")
	controller.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} // start has locked the thread
	must(t, controller.Start())
	t.Cleanup(func() {
		controller.Process.Kill()
		controller.Wait()
	})
}

// csiSnapshot restores a VolumeSnapshot on another node, after its claim has changed and gone.
func csiSnapshot(t *testing.T, k *kube, class string) {
	spec := "storageClassName: " + class + ", accessModes: [ReadWriteOnce], resources: {requests: {storage: 32Mi}}"
	k.claim(t, "source", spec)
	k.pod(t, "writer", "node1", "source")
	k.want(t, "writer", "echo before >/data/f && sync /data/f && echo done", "done")
	k.apply(t, `{apiVersion: snapshot.storage.k8s.io/v1, kind: VolumeSnapshot, metadata: {name: saved},
 spec: {volumeSnapshotClassName: agentdrive, source: {persistentVolumeClaimName: source}}}`)
	k.sh(t, `kubectl wait volumesnapshot/saved --for=jsonpath='{.status.readyToUse}'=true --timeout=2m`)
	k.want(t, "writer", "echo after >/data/f && echo done", "done")
	k.remove(t, "source", "writer")

	k.claim(t, "restored", spec+", dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: saved}")
	k.pod(t, "reader", "node2", "restored")
	k.sh(t, `kubectl delete volumesnapshot saved --timeout=2m`)
	k.until(t, `test -z "$(kubectl get volumesnapshotcontents -o name)"`)
	k.want(t, "reader", "cat /data/f && echo more >>/data/f && echo done", "before\ndone")
	k.remove(t, "restored", "reader")
}
