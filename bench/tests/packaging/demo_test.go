//go:build long

package packaging

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/testnet"
)

// demoScript runs the manual's line, which is in $RUN, with Podman and storage of its own. Podman's
// default limits are above what a test that runs in a container may set.
const demoScript = `
mount --make-rshared /; mount -t tmpfs none /run
docker() {
  if [ $1 = run ]; then shift; set -- run --ulimit nofile=8192:8192 --ulimit nproc=8192:8192 "$@"; fi
  podman --root "$PWD/root" --cgroup-manager cgroupfs --events-backend none "$@"
}
ready() { until [ "$(docker logs agentdrive 2>&1 | grep -c 'demo is ready')" = $1 ]; do docker top agentdrive >/dev/null; sleep 1; done; }
trap 'docker logs agentdrive; docker rm -f agentdrive' EXIT
docker load -qi image.tar
eval "$RUN"; ready 1
docker exec agentdrive cat /data/controlplane/key | agentdrive login http://127.0.0.1:7400
echo uploaded | agentdrive cp - demo:/first
agentdrive sandbox exec hello 'cp /mnt/demo/first /mnt/demo/second'
docker restart agentdrive; ready 2
test "$(agentdrive cat demo:/second)" = uploaded
docker rm -f -t 0 agentdrive; eval "$RUN"; ready 1
test "$(agentdrive sandbox exec hello cat /mnt/demo/second)" = uploaded
`

func TestDemoContainer(t *testing.T) {
	cluster.Need(t)
	page, err := os.ReadFile("../../../docs/guide/getting-started.md")
	if err != nil {
		t.Fatal(err)
	}
	line := regexp.MustCompile(`docker run .*`).Find(page)
	dir := t.TempDir()
	bin, err := cluster.Build(dir)
	if err != nil || line == nil {
		t.Fatalf("the manual has the line %q; build: %v", line, err)
	}
	if r := cluster.Exec(t.Context(), "../../..", 20*time.Minute, nil, testnet.Installer("scripts/image", bin, dir+"/image.tar")...); r.Code != 0 {
		t.Fatal(r)
	}
	env := []string{"RUN=" + string(line), "HOME=" + dir, "PATH=" + filepath.Dir(bin) + ":" + os.Getenv("PATH")}
	if r := cluster.Exec(t.Context(), dir, 10*time.Minute, env, "unshare", "--mount", "sh", "-exc", demoScript); r.Code != 0 {
		t.Fatal(r)
	}
}
