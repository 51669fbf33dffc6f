//go:build long

package clients

import (
	"crypto/rand"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"agentdrive/bench/cluster"
)

const testS3 = "10.99.0.1:9000"

// startS3 runs MinIO with the bucket "cold", and creates the Secrets that values.yaml names.
func (k *kube) startS3(t *testing.T) {
	dir, password := filepath.Join(k.dir, "s3"), rand.Text()
	must(t, os.MkdirAll(dir+"/data/cold", 0o700))
	server := exec.Command("sh", "-c", `exec minio "$@"`, "sh", "server", "--quiet", "--address", testS3, dir+"/data")
	server.Env = append(k.env(), "MINIO_ROOT_USER=test", "MINIO_ROOT_PASSWORD="+password, "MINIO_BROWSER=off", "MINIO_UPDATE=off")
	server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	runtime.LockOSThread() // the signal comes when this thread ends
	must(t, server.Start())
	t.Cleanup(func() { server.Process.Kill(); server.Wait() })
	k.until(t, `curl -sf "$1/minio/health/cluster"`, testS3)
	k.sh(t, `kubectl create namespace storage; secret() { kubectl -n storage create secret generic "$@"; }
		secret s3-endpoint --from-literal "AWS_ENDPOINT_URL=http://$1"
		secret s3-keys --from-literal AWS_ACCESS_KEY_ID=test --from-literal "AWS_SECRET_ACCESS_KEY=$2"
		secret s3-file --from-literal "credentials=$(printf '[default]\naws_access_key_id = test\naws_secret_access_key = %s' "$2")"`, testS3, password)
}

// s3Credentials uses those of the chunk servers for a tier, and those of the control plane for a backup.
func s3Credentials(t *testing.T, k *kube, c *cluster.Cluster) {
	k.sh(t, `for pod in ad-chunkserver-1 deploy/ad-controlplane; do kubectl -n storage exec $pod -- printenv AWS_ENDPOINT_URL; done`)
	do(t, c, "drive", "create", "cold")
	do(t, c, "drive", "set", "cold", "--tier", "s3://cold/tier", "--tier-after", "1s")
	k.sh(t, `kubectl -n storage exec deploy/ad-controlplane -- agentdrive backup s3://cold/backup; ls "$1"/s3/data/cold/{tier,backup}/*`, k.dir)
}

// wantPrePulled waits until both nodes keep an image under the reference by which pods ask for it.
func (k *kube) wantPrePulled(t *testing.T, image string) {
	k.until(t, `kubectl -n ad-workloads rollout status daemonset/images --timeout=10s
		kubectl -n ad-workloads get pods -l app.kubernetes.io/component=images -o custom-columns=':.spec.containers[*].image' | grep -cF "$1" | grep -x 2`, image)
}

// ownNode connects to the node agent's port. The test's network plugin enforces no NetworkPolicy.
func ownNode(t *testing.T, c *cluster.Cluster) {
	do(t, c, "sandbox", "create", "walled", "--image", "busybox", "--memory", "256", "--region", "lab")
	defer do(t, c, "sandbox", "delete", "walled")
	wantOutput(t, c, "walled", "nc -w 30 10.99.0.11 7404 </dev/null && echo open", "open")
	for _, own := range []string{"10.99.0.12", "10.244.2.1"} {
		wantOutput(t, c, "walled", "nc -w 1 "+own+" 7404 </dev/null 2>&1; true", "nc: timed out")
	}
}

// drain evicts a sandbox in standby, with a daemon that needs some seconds to save its state. Then it forks one from that node.
func drain(t *testing.T, k *kube, c *cluster.Cluster) {
	b := bl{t: t, env: read[map[string]string](t, c, "env")}
	do(t, c, "volume", "create", "drained", "--size", "32M", "--region", "lab")
	b.ask("POST", b.env["BL_API_URL"]+"/drives", `{"metadata": {"name": "drained"}, "spec": {"region": "lab"}}`, nil)
	b.ask("POST", b.env["BL_API_URL"]+"/sandboxes", `{"metadata": {"name": "drained"}, "spec": {"region": "lab",
		"volumes": [{"name": "drained", "mountPath": "/v"}], "runtime": {"image": "busybox", "memory": 256, "storageMb": 32, "terminationGracePeriodSeconds": 120}}}`, nil)
	defer do(t, c, "sandbox", "delete", "drained")
	k.until(t, `"$1" sandbox exec drained true`, c.Bin())
	b.ask("POST", b.env["BL_RUN_URL"]+"/default/sandboxes/drained/drives/mount", `{"driveName": "drained", "mountPath": "/d"}`, nil)
	// The control plane looks at a sandbox every 10 s.
	wantOutput(t, c, "drained", `setsid sh -c 'trap "sleep 12; echo saved | tee /d/f /v/f /f; exit" TERM; touch /dev/shm/ready; sleep 3600 & wait' >/dev/null 2>&1 &
		until test -e /dev/shm/ready; do sleep 0.1; done`, "")
	if got := k.podOf(t, "drained", "{.metadata.annotations}"); !strings.Contains(got, "karpenter.sh/do-not-disrupt") {
		t.Errorf("the pod's annotations are %s", got)
	}

	do(t, c, "sandbox", "create", "source", "--image", "busybox", "--memory", "256", "--region", "lab")
	wantOutput(t, c, "source", "echo forked >/f; chown 100000:100001 /f", "")
	do(t, c, "sandbox", "snapshot", "source", "node2")
	do(t, c, "sandbox", "delete", "source")
	c.Eventually("standby", func() bool { return b.state("drained") == "STANDBY" })

	defer k.sh(t, `kubectl uncordon node2; kubectl label node node1 region=local --overwrite`)
	k.sh(t, `kubectl label node node1 region=lab --overwrite; kubectl drain node2 --ignore-daemonsets --delete-emptydir-data --force --timeout=4m`)
	k.until(t, `"$1" sandbox exec drained 'test ! -e /dev/shm/ready'`, c.Bin())
	wantOutput(t, c, "drained", "cat /d/f /v/f /f", "saved saved saved")
	if got := k.podOf(t, "drained", "{.spec.nodeName}"); got != "node1" {
		t.Errorf("the sandbox is on %s", got)
	}
	do(t, c, "sandbox", "fork", "source@node2", "elsewhere")
	wantOutput(t, c, "elsewhere", "cat /f; stat -c %u:%g /f", "forked 100000:100001")
	do(t, c, "sandbox", "delete", "elsewhere")
	do(t, c, "sandbox", "delete", "source@node2")
}
