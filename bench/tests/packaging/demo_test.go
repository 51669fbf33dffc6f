//go:build long

package packaging

import (
	"regexp"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/testnet"
)

// demoScript runs one of the manual's lines, which is in $RUN.
const demoScript = `
unset AGENTDRIVE_DATA
ready() { until [ "$(docker logs agentdrive 2>&1 | grep -c 'demo is ready')" = $1 ]; do docker top agentdrive >/dev/null; sleep 1; done; }
trap 'docker logs agentdrive; docker rm -f agentdrive' EXIT
docker load -qi "$IMAGE"
eval "$RUN"; [[ $RUN = *--wait ]] || ready 1
docker exec agentdrive cat /data/controlplane/key | agentdrive login http://127.0.0.1:7400
echo uploaded | agentdrive cp - demo:/first
agentdrive sandbox exec hello 'cp /mnt/demo/first /mnt/demo/second'
docker restart agentdrive; ready 2
is uploaded agentdrive cat demo:/second
docker kill agentdrive; docker rm -f agentdrive; eval "$RUN"; ready 1
is uploaded agentdrive sandbox exec hello cat /mnt/demo/second
`

// cgroupV2Script shows the demo the unified hierarchy alone, beside an init process. A host with cgroup v1 has
// no controllers there, so this checks only that the container's root group could hand them on.
const cgroupV2Script = `
start_docker
docker load -qi "$IMAGE"
docker run -d --name agentdrive --privileged --init --cgroupns private --entrypoint sh agentdrive \
  -c 'umount -l /sys/fs/cgroup && mount -t cgroup2 none /sys/fs/cgroup && exec agentdrive-demo'
eventually 'docker logs agentdrive | grep "demo is ready"'
is '' cat "/proc/$(docker inspect -f '{{.State.Pid}}' agentdrive)/root/sys/fs/cgroup/cgroup.procs"
docker rm -f agentdrive
`

func TestDemoContainer(t *testing.T) {
	bin := buildForContainers(t)
	image := t.TempDir() + "/image.tar"
	if r := cluster.Exec(t.Context(), "../../..", 20*time.Minute, nil, testnet.Installer("scripts/image", bin, image)...); r.Code != 0 {
		t.Fatal(r)
	}
	page := read(t, "../../../docs/guide/getting-started.md")
	for _, c := range []struct{ name, line, setup string }{
		{"podman", `docker run .*`, `docker() { podman "$@"; }`},
		{"docker", `docker run .*`, `start_docker`},
		{"compose", `docker compose .*`, `start_docker; ln -s "$REPOSITORY/scripts" .`},
	} {
		t.Run(c.name, func(t *testing.T) {
			line := regexp.MustCompile(c.line).FindString(page)
			if line == "" {
				t.Fatalf("the manual has no line like %q", c.line)
			}
			newContainerHost(t, bin, "RUN="+line, "IMAGE="+image).boot(c.setup + demoScript)
		})
	}
	t.Run("cgroup-v2", func(t *testing.T) { newContainerHost(t, bin, "IMAGE="+image).boot(cgroupV2Script) })
}
