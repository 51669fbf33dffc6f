//go:build long

package clients

import (
	"cmp"
	"flag"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/testing/testnet"
)

var (
	kubeHold = flag.Bool("kubernetes.hold", false, "keep the cluster after the test, until the file hold in its directory is removed")
	kubeDir  = flag.String("kubernetes.dir", "", "use a cluster that is being held; run the test with nsenter in its network namespace")
)

const helmInstall = `helm upgrade --install ad ../../../scripts/chart -n storage --create-namespace -f testdata/kubernetes/values.yaml` +
	` --set image="$1",node.data="/var/lib/$CLUSTER" --set 'workloads.builds.allow={` + outsideAddress + `}'`

// TestKubernetes installs the chart in a cluster of two nodes, and uses it.
func TestKubernetes(t *testing.T) {
	k, bin := newKube(t)
	if *kubeDir == "" {
		k.start(t, bin)
		defer k.hold(t)
		k.pushBaseImages(t, bin)
		k.startS3(t)
		k.startSnapshots(t)
	}
	image := k.install(t, bin, "")
	c := k.client(t, bin)

	t.Run("priority", func(t *testing.T) {
		k.sh(t, `kubectl -n storage wait resourcequota/ad-node --for=jsonpath='{.status.used.pods}'=4 --timeout=2m`)
	})
	t.Run("s3", func(t *testing.T) { s3Credentials(t, k, c) })
	t.Run("csi-events", func(t *testing.T) { csiEvents(t, k) })
	t.Run("sandbox-events", func(t *testing.T) { sandboxEvents(t, k, c) })
	t.Run("mount-memory", func(t *testing.T) { mountMemory(t, k, c) })
	t.Run("csi-drive", func(t *testing.T) { csiDrive(t, k) })
	t.Run("csi-volume", func(t *testing.T) { csiVolume(t, k) })
	t.Run("csi-block", func(t *testing.T) { csiBlock(t, k) })
	t.Run("csi-drive-snapshot", func(t *testing.T) { csiSnapshot(t, k, "agentdrive-drive") })
	t.Run("csi-volume-snapshot", func(t *testing.T) { csiSnapshot(t, k, "agentdrive-volume") })
	t.Run("csi-guide", func(t *testing.T) { csiGuide(t, k) })
	t.Run("pods", func(t *testing.T) { sandboxPods(t, k, c) })
	t.Run("own-node", func(t *testing.T) { ownNode(t, c) })
	t.Run("drain", func(t *testing.T) { drain(t, k, c) })
	t.Run("common", func(t *testing.T) { singleHostCases(t, k, bin) })
	t.Run("egress", func(t *testing.T) { podEgress(t, k, c) })
	t.Run("pool", func(t *testing.T) { warmPool(t, k, c) })
	t.Run("overlays", func(t *testing.T) { podOverlays(t, k, c) })
	t.Run("restarts", func(t *testing.T) { restarts(t, k, c) })
	t.Run("takeover", func(t *testing.T) { takeover(t, k, c) })
	t.Run("logs", func(t *testing.T) { logsSurvive(t, k, c) })
	t.Run("gvisor", func(t *testing.T) { gvisorPods(t, k, c, image) })
	t.Run("vm", func(t *testing.T) { machinePods(t, k, c, bin, image) })
	t.Run("add-groups", func(t *testing.T) {
		k.sh(t, helmInstall+` --set metaserver.groups=2,metaserver.added=1`, image)
		k.until(t, `"$1" server list | grep -E '^[12] +[0-9]+ +[123], [123], 4$'`, c.Bin())
		k.until(t, `"$1" drive create "new-$RANDOM" --json | grep '"group": *2'`, c.Bin())
		k.wantPrePulled(t, testRegistry+"/pause@sha256:") // Helm has kept the control plane's containers
	})
	t.Run("lost-node", func(t *testing.T) { lostNode(t, k, c) })
}

// newKube also builds the program.
func newKube(t *testing.T) (k *kube, bin string) {
	tools, err := filepath.Abs("../../../bin/tools")
	must(t, err)
	need.Programs(t, tools+"/kubernetes-env/bin/kubelet", tools+"/containerd-debian/usr/bin/containerd")
	bin, err = cluster.Build(t.TempDir())
	must(t, err)
	return &kube{dir: cmp.Or(*kubeDir, t.TempDir()), tools: tools}, bin
}

// imageOf names an image by its program.
func (k *kube) imageOf(t *testing.T, bin string) string {
	return "agentdrive:" + k.sh(t, `sha256sum "$1" | head -c 12`, bin)
}

func (k *kube) pushImage(t *testing.T, bin string) {
	archive, image := filepath.Join(t.TempDir(), "image.tar"), k.imageOf(t, bin)
	if k.try(`curl -sf "$1"`, testRegistry+"/v2/"+strings.Replace(image, ":", "/manifests/", 1)).Code != 0 {
		k.sh(t, `"$@"`, testnet.Installer("../../../scripts/image", bin, archive)...) // its first run installs packages
		pushArchive(t, image, archive, k.dir+"/site.crt")
		must(t, os.Remove(archive))
	}
}

// install installs the chart with more flags of Helm, and returns its image.
func (k *kube) install(t *testing.T, bin, flags string) string {
	k.pushImage(t, bin) // a held cluster may lack it
	image := testRegistry + "/" + k.imageOf(t, bin)
	k.sh(t, `helm lint --strict ../../../scripts/chart --set image=x`)
	k.sh(t, helmInstall+flags+` --wait --timeout 9m`, image)
	k.sh(t, `kubectl -n storage exec deploy/ad-controlplane -- agentdrive status --wait --timeout 2m`)
	k.until(t, `kubectl -n storage exec deploy/ad-controlplane -- agentdrive status | grep 'control plane: up'`)
	return image
}

func (k *kube) hold(t *testing.T) {
	if file := filepath.Join(k.dir, "hold"); *kubeHold && os.WriteFile(file, fmt.Append(nil, os.Getpid()), 0o600) == nil {
		fmt.Println("holding the cluster until", file, "is removed")
		for _, err := os.Stat(file); err == nil; _, err = os.Stat(file) {
			time.Sleep(time.Second)
		}
	}
}

func (k *kube) pushBaseImages(t *testing.T, bin string) {
	data := t.TempDir()
	images(t, bin, data)
	k.sh(t, `"$1" image push --data "$2" blaxel/node "$3/base:node"; "$1" image push --data "$2" blaxel/py-app "$3/base:python"; rm -r "$2/images"`,
		bin, data, testRegistry)
}

// prepare does what an administrator has done before installing the chart.
func (k *kube) prepare(t *testing.T) {
	k.sh(t, `kubectl label node node1 region=local; kubectl label node node2 region=lab`)
	k.apply(t, `{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: second}, handler: second}`)
	k.apply(t, `{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: sandboxed}, handler: runsc}`)
	for i := range 7 {
		k.apply(t, `kind: PersistentVolume
apiVersion: v1
metadata: {name: disk%d}
spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], hostPath: {path: /var/lib/disk%[1]d, type: DirectoryOrCreate}}`, i)
	}
}

// client returns a Cluster whose commands reach the installation from outside.
func (k *kube) client(t *testing.T, bin string) *cluster.Cluster {
	wrapper := filepath.Join(t.TempDir(), "agentdrive")
	c := cluster.New(t, cluster.Options{Bin: wrapper})
	k.sh(t, `umask 077; mkdir -p "$1/controlplane"; cd "$1"
		secret() { kubectl -n storage get secret ad-keys -o jsonpath="{.data.$1\.key}" | base64 -d; }
		secret cluster >cluster.key; secret api >controlplane/key
		echo '{"api": "127.0.0.1:7400", "gateway": "127.0.0.1:7401", "regions": "local,lab"}' >controlplane/plane.json`, c.Data)
	must(t, os.WriteFile(wrapper, fmt.Appendf(nil, `#!/bin/sh
export AGENTDRIVE_DATA=%s AGENTDRIVE_KEY=%[1]s/cluster.key AGENTDRIVE_SERVERS=$(echo %[2]s | tr ' ' ,)
exec %[3]s "$@"
`, c.Data, k.sh(t, `echo ad-metaserver-{1,2,3}.ad-metaserver.storage.svc.cluster.local:7001`), bin), 0o755))
	return c
}

func (k *kube) claim(t *testing.T, name, spec string) {
	k.apply(t, "kind: PersistentVolumeClaim\napiVersion: v1\nmetadata: {name: %s}\nspec: {%s}", name, spec)
}

// pod starts a shell's pod with a claim at /data, or at /disk if it is named block.
func (k *kube) pod(t *testing.T, name, node, claim string) {
	use := "volumeMounts: [{name: v, mountPath: /data}]"
	if claim == "block" {
		use = "volumeDevices: [{name: v, devicePath: /disk}]"
	}
	k.apply(t, `kind: Pod
apiVersion: v1
metadata: {name: %s}
spec:
  nodeSelector: {kubernetes.io/hostname: %s}
  containers: [{name: c, image: "%s/pause:1", %s}]
  volumes: [{name: v, persistentVolumeClaim: {claimName: %s}}]`, name, node, testRegistry, use, claim)
	k.sh(t, `kubectl wait --for=condition=Ready "pod/$1" --timeout=5m`, name)
}

func (k *kube) want(t *testing.T, pod, command, want string) {
	t.Helper()
	if r := k.try(`kubectl exec "$1" -- sh -c "$2" 2>&1`, pod, command); !strings.Contains(r.Stdout, want) {
		t.Errorf("%s: want %q: %v", pod, want, r)
	}
}

func (k *kube) expand(t *testing.T, claim, size string) {
	k.sh(t, `kubectl patch pvc "$1" -p '{"spec": {"resources": {"requests": {"storage": "'$2'"}}}}'
		kubectl wait "pv/$(kubectl get pvc "$1" -o jsonpath='{.spec.volumeName}')" --for=jsonpath='{.spec.capacity.storage}'=$2 --timeout=2m`, claim, size)
}

// remove deletes pods and a claim, and waits until its drive or volume is gone.
func (k *kube) remove(t *testing.T, claim, pods string) {
	k.sh(t,
		`pv=$(kubectl get pvc "$1" -o jsonpath='{.spec.volumeName}'); kubectl delete pod $2; `+
			`kubectl delete pvc "$1"; kubectl wait --for=delete "pv/$pv" --timeout=3m`, claim, pods)
}

func csiDrive(t *testing.T, k *kube) {
	k.claim(t, "shared", "storageClassName: agentdrive-drive, accessModes: [ReadWriteMany], resources: {requests: {storage: 16Mi}}")
	k.pod(t, "a", "node1", "shared")
	k.pod(t, "b", "node2", "shared")
	k.want(t, "a", "mkdir /data/sub && echo hello >/data/sub/f && echo done", "done")
	k.want(t, "b", "cat /data/sub/f", "hello")

	const fill = "dd if=/dev/zero of=/data/big bs=1M count=24 conv=fsync && echo fits; rm /data/big"
	k.want(t, "b", fill, "quota exceeded")
	k.expand(t, "shared", "64Mi")
	k.want(t, "b", fill, "fits")

	k.apply(t, `kind: PersistentVolume
apiVersion: v1
metadata: {name: subtree}
spec:
  capacity: {storage: 1Mi}
  accessModes: [ReadOnlyMany]
  csi: {driver: csi.agentdrive, volumeHandle: "%s#sub", volumeAttributes: {drivePath: /sub}}`,
		k.sh(t, `kubectl get pv "$(kubectl get pvc shared -o jsonpath='{.spec.volumeName}')" -o jsonpath='{.spec.csi.volumeHandle}'`))
	k.claim(t, "subtree", `storageClassName: "", volumeName: subtree, accessModes: [ReadOnlyMany], resources: {requests: {storage: 1Mi}}`)
	k.pod(t, "reader", "node1", "subtree")
	k.want(t, "reader", "cat /data/f; touch /data/g", "hello\ntouch: /data/g: Read-only file system")

	k.want(t, "a", "(while echo line; do sleep 0.1; done >>/data/lines; touch /failed) >/dev/null 2>&1 & echo started", "started")
	k.restartNodeAgents(t)
	k.want(t, "b", "n=$(wc -l </data/lines); for i in $(seq 100); do sleep 0.2; [ $(wc -l </data/lines) -gt $n ] && echo grows && break; done", "grows")
	k.want(t, "a", "test -e /failed || echo undisturbed", "undisturbed")
	k.sh(t, `kubectl delete pod/reader pvc/subtree pv/subtree`)
	k.remove(t, "shared", "a b")
}

const volumeClaim = "storageClassName: agentdrive-volume, accessModes: [ReadWriteOnce], resources: {requests: {storage: 32Mi}}"

func csiVolume(t *testing.T, k *kube) {
	k.claim(t, "disk", volumeClaim)
	k.pod(t, "first", "node1", "disk")
	k.want(t, "first", "echo kept >/data/f; dd if=/dev/zero of=/data/big bs=1M count=40; rm /data/big", "No space left")
	k.sh(t, `kubectl delete pod first`)
	k.apply(t, `kind: PersistentVolume
apiVersion: v1
metadata: {name: copy, annotations: {%s: csi.agentdrive}}
spec:
  capacity: {storage: 1Mi}
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: Delete
  claimRef: {namespace: default, name: gone, uid: gone}
  csi: {driver: csi.agentdrive, volumeHandle: "%s"}`, provisionedBy,
		k.sh(t, `kubectl get pv "$(kubectl get pvc disk -o jsonpath='{.spec.volumeName}')" -o jsonpath='{.spec.csi.volumeHandle}'`))
	k.until(t, `kubectl -n storage logs -l app.kubernetes.io/component=csi -c csi | grep 'which has the same handle'`)
	k.expand(t, "disk", "96Mi")
	k.pod(t, "second", "node2", "disk")
	k.want(t, "second", "dd if=/dev/zero of=/data/big bs=1M count=40 && cat /data/f", "kept")
	k.remove(t, "disk", "second")
	k.sh(t, `kubectl wait --for=delete pv/copy --timeout=3m`)
}

func csiBlock(t *testing.T, k *kube) {
	k.claim(t, "block", volumeClaim+", volumeMode: Block")
	k.pod(t, "raw", "node1", "block")
	k.want(t, "raw", "echo written | dd of=/disk conv=fsync; blockdev --getsize64 /disk", "33554432")
	k.expand(t, "block", "64Mi")
	k.until(t, `kubectl exec raw -- sh -c 'blockdev --getsize64 /disk' | grep 67108864`)
	k.sh(t, `kubectl delete pod raw`)
	k.pod(t, "raw", "node2", "block")
	k.want(t, "raw", "head -c 7 /disk", "written")
	k.remove(t, "block", "raw")
}

func (k *kube) podOf(t *testing.T, sandbox, fields string) string {
	t.Helper()
	return k.sh(t, `kubectl -n ad-workloads get pods -l "agentdrive/kind=sandbox,agentdrive/name=$1" -o jsonpath="{range .items[*]}$2{end}"`, sandbox, fields)
}

func sandboxPods(t *testing.T, k *kube, c *cluster.Cluster) {
	do(t, c, "drive", "create", "pods")
	do(t, c, "sandbox", "create", "near", "--image", "busybox", "--memory", "256",
		"--region", "us-pdx-1", "--drive", "pods=/mnt/d", "--env", "SECRET=not-in-the-pod")
	do(t, c, "sandbox", "create", "far", "--image", "busybox", "--memory", "256", "--region", "lab")
	const fields = "{.spec.nodeName} {.spec.runtimeClassName} {.spec.containers[0].resources.limits.memory}"
	if got := k.podOf(t, "near", fields) + ", " + k.podOf(t, "far", fields); got != "node1 second 256Mi, node2 second 256Mi" {
		t.Errorf("pods: %s", got)
	}
	if spec := k.podOf(t, "near", "{.spec}"); strings.Contains(spec, "not-in-the-pod") {
		t.Errorf("the pod shows a variable: %s", spec)
	}
	k.wantPrePulled(t, k.podOf(t, "near", "{.spec.containers[0].image}"))
	wantOutput(t, c, "far", "hostname", "far")
	wantOutput(t, c, "near", "echo $SECRET >/mnt/d/f; sync /mnt/d/f; cat /mnt/d/f", "not-in-the-pod")

	const recovered = `"$1" sandbox exec near 'cat /mnt/d/f' | grep not-in-the-pod`
	k.restartMounters(t)
	k.until(t, recovered, c.Bin())
	k.sh(t, `kubectl -n ad-workloads delete pod -l agentdrive/name=near`)
	k.until(t, recovered, c.Bin())
	do(t, c, "sandbox", "delete", "near")
	do(t, c, "sandbox", "delete", "far")
	if left := k.podOf(t, "near", "{.metadata.name}"); left != "" {
		t.Errorf("pod %s is left", left)
	}
}

// leader waits for two replicas, and returns the addresses of the leader and the follower.
func (k *kube) leader(t *testing.T) (leader, follower string) {
	ips := k.until(t, `ips=$(kubectl -n storage get pods -l app.kubernetes.io/component=controlplane -o jsonpath='{.items[*].status.podIP}')
		roles=$(for ip in $ips; do echo "$(curl -sfm 5 "$ip:7400/healthz") $ip"; done | sort)
		[[ $roles == follower*leader* ]]; cut -d' ' -f2 <<<"$roles"`)
	follower, leader, _ = strings.Cut(ips, "\n")
	return leader, follower
}

// replicaPID finds the process of the replica with an address, among those in node1's cgroup.
func (k *kube) replicaPID(t *testing.T, ip string) string {
	return k.sh(t, `group=$(basename "$(grep -m 1 -e "-1$" "$2/cgroups")")
		for pid in $(grep -lsF "peer-listen=[$1]" /proc/[0-9]*/cmdline | cut -d/ -f3); do
			if grep -qs "$group" /proc/$pid/cgroup; then echo $pid; exit; fi
		done; exit 1`, ip, k.dir)
}

// takeover pauses the leader in the middle of a job, and lets it continue after
// the other replica has taken over.
func takeover(t *testing.T, k *kube, c *cluster.Cluster) {
	do(t, c, "drive", "create", "tally")
	do(t, c, "sandbox", "create", "tally", "--image", "busybox", "--memory", "256", "--drive", "tally=/tally")
	do(t, c, "deploy", projectDir(t, map[string]string{
		"Dockerfile":  "FROM busybox\nCMD echo started >>/tally/$TASK_INDEX; sleep 2",
		"blaxel.toml": "type = 'job'\nname = 'tally'\nruntime = {memory = 128, maxConcurrentTasks = 4}\ndrives = [{name = 'tally', mountPath = '/tally'}]",
	}))
	uid, key := k.podOf(t, "tally", "{.metadata.uid}"), read[map[string]string](t, c, "env")["BL_API_KEY"]
	leader, follower := k.leader(t)
	pid := k.replicaPID(t, leader)
	b := bl{t: t, env: read[map[string]string](t, c, "env")}
	b.ask("POST", "http://"+follower+":7400/v0/jobs/tally/executions", `{"tasks": [{},{},{},{},{},{},{},{},{},{},{},{}]}`, nil)
	k.until(t, `"$1" sandbox exec tally 'test -e /tally/0'`, c.Bin())

	k.sh(t, `kill -STOP "$1"`, pid)
	start, client := time.Now(), http.Client{Timeout: 500 * time.Millisecond}
	// The API first, since a follower's gateway keeps serving for a while without a leader.
	for _, target := range []string{":7400/v0/sandboxes/tally", ":7401/default/sandboxes/tally/health"} {
		for req, _ := http.NewRequest(http.MethodGet, "http://"+follower+target, nil); ; time.Sleep(50 * time.Millisecond) {
			req.Header.Set("Authorization", "Bearer "+key)
			if res, err := client.Do(req); err == nil && res.Body.Close() == nil && res.StatusCode == http.StatusOK {
				break
			} else if time.Since(start) > time.Minute {
				t.Fatal("no takeover:", err)
			}
		}
	}
	t.Logf("the follower reached the sandbox %v after the leader was paused", time.Since(start))
	k.sh(t, `kill -CONT "$1"`, pid)
	if now, _ := k.leader(t); now != follower {
		t.Errorf("the leader is %s, not %s", now, follower)
	}
	k.until(t, `"$1" job executions tally | grep '12 of 12 tasks succeeded'`, c.Bin())
	wantOutput(t, c, "tally", "echo $(ls /tally | wc -l) $(cat /tally/* | wc -l)", "12 12")
	if now := k.podOf(t, "tally", "{.metadata.uid}"); now != uid {
		t.Errorf("the pods of the sandbox and the job are %s; the sandbox had %s", now, uid)
	}
	do(t, c, "job", "delete", "tally")
	do(t, c, "sandbox", "delete", "tally")
}

// lostNode cuts off a node whose pod and sandbox hold volumes. Both move once an
// administrator has declared the node out of service.
func lostNode(t *testing.T, k *kube, c *cluster.Cluster) {
	k.claim(t, "fenced", volumeClaim)
	k.pod(t, "old", "node2", "fenced")
	k.want(t, "old",
		"echo old | dd of=/data/owner conv=fsync; (while sleep 1; "+
			"do echo old | dd of=/data/owner conv=fsync; done) >/dev/null 2>&1 & echo started", "started")
	do(t, c, "volume", "create", "moving", "--size", "32M", "--region", "lab")
	b := bl{t: t, env: read[map[string]string](t, c, "env")}
	b.ask("POST", b.env["BL_API_URL"]+"/drives", `{"metadata": {"name": "moving"}, "spec": {"region": "lab"}}`, nil)
	do(t, c, "sandbox", "create", "moving", "--image", "busybox", "--memory", "256", "--region", "lab", "--volume", "moving=/v", "--drive", "moving=/d", "--storage", "32M")
	wantOutput(t, c, "moving", "echo volume >/v/f; echo drive >/d/f; echo root >/f; sync /v/f /d/f /f /", "")

	lost := time.Now()
	k.sh(t, `ip link set node2 down; kubectl label node node1 region=lab --overwrite
		kubectl taint node node2 node.kubernetes.io/out-of-service=nodeshutdown:NoExecute
		kubectl wait --for=delete pod/old --timeout=4m`)
	k.pod(t, "new", "node1", "fenced")
	k.want(t, "new", "echo new | dd of=/data/owner conv=fsync; echo done", "done")
	k.until(t, `"$1" sandbox exec moving 'echo $(cat /v/f /d/f /f)' | grep 'volume drive root'`, c.Bin())
	t.Logf("the sandbox answered from node1 %v after node2 was cut off", time.Since(lost))

	k.sh(t, `ip link set node2 up; kubectl taint node node2 node.kubernetes.io/out-of-service-; kubectl label node node1 region=local --overwrite
		kubectl wait --for=condition=Ready node/node2 --timeout=3m; kubectl delete pod new`)
	k.pod(t, "back", "node2", "fenced")
	k.want(t, "back", "cat /data/owner", "new")
	k.remove(t, "fenced", "back")
	do(t, c, "sandbox", "delete", "moving")
	wantHolder(t, c, "moving", "")
}
