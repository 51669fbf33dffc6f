package clients

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/prometheus/procfs"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/need"
)

// checkInitializers bounds the work that a guest program does before its main function, at each start of a sandbox.
func checkInitializers(t *testing.T, program string) {
	cmd := exec.Command(program, "guest")
	cmd.Env = []string{"GODEBUG=inittrace=1"}
	out, _ := cmd.CombinedOutput() // outside a sandbox it fails
	packages := regexp.MustCompile(`(?m)^init \S+ .* (\d+) bytes`).FindAllSubmatch(out, -1)
	if len(packages) == 0 || !bytes.Contains(out, []byte("no listening socket")) {
		t.Fatalf("the guest has not run: %s", out)
	}
	total := 0
	for _, match := range packages {
		size, _ := strconv.Atoi(string(match[1]))
		total += size
	}
	if len(packages) > 260 || total > 1300<<10 {
		t.Errorf("the guest initializes %d packages, which allocate %d KiB; want at most 260 and 1,300", len(packages), total>>10)
	}
}

// Sandboxes run the embedded guest, or the whole program if it has none, and an upgrade leads from each to the other.
func TestGuestProgram(t *testing.T) {
	cluster.Need(t, "runc")
	need.Cgroups(t)
	c := startVMCluster(t, nil)
	api := bl{t: t, env: read[map[string]string](t, c, "env")}
	whole := filepath.Join(c.Data, "controlplane", "inside", "agentdrive")
	small := whole + "-guest"
	wantProgram := func(sandbox, file string) {
		t.Helper()
		info, err := os.Stat(file)
		must(t, err)
		wantOutput(t, c, sandbox, "stat -Lc %i /proc/1/exe", fmt.Sprint(info.Sys().(*syscall.Stat_t).Ino))
	}
	create := func(sandbox string) (url string) {
		return read[struct{ URL string }](t, c, "sandbox", "create", sandbox, "--memory", "256").URL
	}
	upgrade := func(url string, answers ...string) {
		t.Helper()
		for _, want := range answers {
			var got struct{ Message string }
			api.ask(http.MethodPost, url+"/upgrade", "", &got)
			if !strings.Contains(got.Message, want) {
				t.Errorf("upgrade: %q, want %q", got.Message, want)
			}
		}
	}
	install := func(bin string) {
		must(t, os.Rename(bin, c.Bin()))
		killControlPlane(t, c)
	}

	first := create("first")
	wantProgram("first", small)
	checkInitializers(t, small)
	wantOutput(t, c, "first", "/run/agentdrive/agentdrive version", strings.TrimSpace(do(t, c, "version")))
	killControlPlane(t, c)
	create("second")
	wantProgram("first", small) // still the file that new sandboxes get
	wantProgram("second", small)
	upgrade(first, "up to date")

	plain, err := cluster.Build(t.TempDir(), "-ldflags=-s -w")
	must(t, err)
	embedding := c.Bin() + ".kept"
	must(t, os.Link(c.Bin(), embedding))
	install(plain)
	third := create("third")
	wantProgram("third", whole)
	upgrade(first, "was upgraded", "up to date")
	wantProgram("first", whole)

	install(embedding)
	create("fourth")
	wantProgram("fourth", small)
	upgrade(third, "was upgraded", "up to date")
	wantProgram("third", small)
}

func TestPoolSurvivesAKillAndEndsWithTheCluster(t *testing.T) {
	cluster.Need(t, "runc")
	need.Cgroups(t)
	c := startVMCluster(t, []string{"--pools", "blaxel/base-image=2x256,misspelled=1"})
	records := filepath.Join(c.Data, "sandboxes", "sandboxes")
	var seen []string
	awaitNewWarm := func(want int) {
		t.Helper()
		c.Eventually("the pool is full", func() bool {
			waiting, _ := filepath.Glob(records + "/spare.*/pid")
			starting, _ := filepath.Glob(records + "/spare.*/config.json")
			fresh := slices.DeleteFunc(slices.Clone(waiting), func(path string) bool { return slices.Contains(seen, path) })
			if len(waiting) != 2 || len(starting) > 0 || len(fresh) != want {
				return false
			}
			seen = append(seen, fresh...)
			return true
		})
	}
	awaitNewWarm(2)
	c.Eventually("status shows both pools", func() bool {
		status := do(t, c, "status")
		return strings.Contains(status, "256 MiB: 2 of 2 ready") && strings.Contains(status, "no image misspelled")
	})
	do(t, c, "drive", "create", "project")
	do(t, c, "sandbox", "create", "pooled", "--memory", "256", "--drive-fork", "project=/work")
	awaitNewWarm(1)
	wantOutput(t, c, "pooled", "echo $BL_WORKSPACE $BL_NAME $(hostname) | tee /tmp/mine /work/mine", "default pooled pooled")
	wantOutput(t, c, "pooled", `curl -fsS -H "Authorization: Basic $BL_CLIENT_CREDENTIALS" -d grant_type=client_credentials $BL_API_URL/oauth/token | grep -o access_token`, "access_token")

	processes, err := procfs.AllProcs()
	for _, p := range processes {
		if args, _ := p.CmdLine(); slices.Contains(args, "controlplane") && slices.Contains(args, c.Data) {
			err = errors.Join(err, syscall.Kill(p.PID, syscall.SIGKILL))
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	awaitNewWarm(2)
	wantOutput(t, c, "pooled", "cmp /tmp/mine /work/mine && echo kept", "kept")

	c.Do("down", "--force")
	patterns := []string{records + "/*", records + "/../runc/*", c.Data + "/images/users/spare.*"}
	for _, path := range seen {
		id := filepath.Base(filepath.Dir(path))
		patterns = append(patterns, "/sys/fs/cgroup/agentdrive/"+id, "/sys/fs/cgroup/*/agentdrive/"+id)
	}
	for _, pattern := range patterns {
		if left, _ := filepath.Glob(filepath.Clean(pattern)); len(left) > 0 {
			t.Errorf("left behind: %q", left)
		}
	}
}
