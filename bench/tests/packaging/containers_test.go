//go:build long

package packaging

import (
	"crypto/rand"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/need"
)

// containerHost is a machine with Docker and Podman. Its directory and its cgroup outlive its boots.
type containerHost struct {
	t   *testing.T
	dir string
	env []string
}

// buildForContainers declares what the hosts need, and returns the program.
func buildForContainers(t *testing.T) string {
	cluster.Need(t, "podman", "docker-compose", "busybox", "curl", "python3", repository(t)+"/bin/tools/docker-debian/usr/sbin/dockerd")
	need.Cgroups(t)
	bin, err := cluster.Build(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	return bin
}

func repository(t *testing.T) string {
	dir, err := filepath.Abs("../../..")
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

func read(t *testing.T, file string) string {
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func newContainerHost(t *testing.T, bin string, env ...string) *containerHost {
	group := "ad-test-" + rand.Text()
	h := &containerHost{t, t.TempDir(), append(env, "REPOSITORY="+repository(t), "CGROUP="+group, "PATH="+filepath.Dir(bin)+":"+os.Getenv("PATH"))}
	t.Cleanup(func() { removeCgroups(t, group) })
	return h
}

// boot runs a script in new namespaces, whose processes are all killed when it ends, and returns its output.
func (h *containerHost) boot(script string) string {
	h.t.Helper()
	script = read(h.t, "testdata/containers/host.sh") + "set -x\n" + script
	r := cluster.Exec(h.t.Context(), h.dir, 20*time.Minute, h.env,
		"unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc", "bash", "-eo", "pipefail", "-c", script)
	if r.Code != 0 {
		logs := cluster.Exec(h.t.Context(), h.dir, time.Minute, nil, "tail", "-n", "15", "dockerd.log", "driver.log", "data/logs/mounter.log")
		h.t.Fatalf("exit code %d:\n%s\n%s\n%s", r.Code, r.Stdout, r.Stderr, logs.Stdout)
	}
	return r.Stdout
}

func removeCgroups(t *testing.T, name string) {
	roots, _ := filepath.Glob("/sys/fs/cgroup/*/" + name) // the pattern is valid
	var groups []string
	for _, root := range append(roots, "/sys/fs/cgroup/"+name) {
		filepath.WalkDir(root, func(path string, e fs.DirEntry, err error) error {
			if err == nil && e.IsDir() {
				groups = append(groups, path)
			}
			return nil
		})
	}
	for _, group := range slices.Backward(groups) {
		for start := time.Now(); syscall.Rmdir(group) == syscall.EBUSY; time.Sleep(100 * time.Millisecond) {
			if time.Since(start) > time.Minute {
				t.Fatalf("processes are left in %s", group)
			}
		}
	}
}

func TestDockerVolumes(t *testing.T) {
	bin := buildForContainers(t)
	for _, boots := range [][]string{{"volumes"}, {"crashes", "reboot"}, {"takeover"}, {"keyless"}, {"podman"}} {
		t.Run(boots[0], func(t *testing.T) {
			if boots[0] == "takeover" {
				need.Linux(t, 6, 9)
			}
			h := newContainerHost(t, bin)
			for _, script := range boots {
				h.boot(read(t, "testdata/containers/"+script+".sh"))
			}
		})
	}
}

// TestKubernetes follows the rest of the page.
func TestContainersGuide(t *testing.T) {
	bin := buildForContainers(t)
	page, _, _ := strings.Cut(read(t, "../../../docs/guide/containers.md"), "\n## Kubernetes")
	script := `start_cluster --nodes 1; start_driver; start_docker; import_busybox docker; import_busybox podman
`
	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(page, -1) {
		script += block[1]
	}
	output := newContainerHost(t, bin).boot(script + `echo "drives: $(agentdrive drive list | awk 'NR > 1 {print $1}')."`)
	for _, want := range []string{"\n+from Docker\n", "\n+from Compose\n", "\n+from Podman\n", "\nfirst draft\nfrom Docker\nfrom Compose\nfrom Podman\n", "drives: project.\n"} {
		if !strings.Contains(output, want) {
			t.Errorf("want %q in:\n%s", want, output)
		}
	}
}
