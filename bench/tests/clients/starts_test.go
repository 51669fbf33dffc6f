package clients

import (
	"errors"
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

// initializers returns the bytes that each package allocates when the program starts with one argument.
func initializers(bin, command string) (allocated map[string]int, output string) {
	cmd := exec.Command(bin, command)
	cmd.Env = []string{"GODEBUG=inittrace=1"}
	out, _ := cmd.CombinedOutput() // the caller checks the output
	allocated = map[string]int{}
	for _, m := range regexp.MustCompile(`(?m)^init (\S+) .* (\d+) bytes`).FindAllStringSubmatch(string(out), -1) {
		allocated[strings.ReplaceAll(m[1], "%2e", ".")], _ = strconv.Atoi(m[2])
	}
	return allocated, string(out)
}

func TestGuestInitializesOnlyItsImports(t *testing.T) {
	need.Time(t)
	bin, err := cluster.Build(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	imports, err := exec.Command("go", "list", "-deps", "agentdrive/cmd/internal/guestmain").Output()
	if err != nil {
		t.Fatal(err)
	}
	all, _ := initializers(bin, "version")
	guest, output := initializers(bin, "guest")
	if len(all) == 0 || !strings.Contains(output, "no listening socket") {
		t.Fatalf("the guest has not run: %s", output)
	}
	for name := range strings.FieldsSeq(string(imports)) {
		_, needed := all[name]
		if _, ran := guest[name]; needed && !ran {
			t.Errorf("the guest imports %s, but does not initialize it", name)
		}
	}
	total := 0
	for _, size := range guest {
		total += size
	}
	if len(guest) > 260 || total > 1300<<10 {
		t.Errorf("the guest initializes %d of %d packages, which allocate %d KiB; want at most 260 and 1,300. See package skipinit", len(guest), len(all), total>>10)
	}
}

func TestPoolSurvivesAKillAndEndsWithTheCluster(t *testing.T) {
	cluster.Need(t, "runc")
	need.Cgroups(t)
	c := startVMCluster(t, []string{"--pools", "blaxel/base-image=2x256,misspelled=1"})
	records := filepath.Join(c.Data, "sandboxes", "sandboxes")
	var seen []string
	awaitNewSpares := func(want int) {
		t.Helper()
		c.Eventually("the pool is full", func() bool {
			spares, _ := filepath.Glob(records + "/spare.*/pid")
			starting, _ := filepath.Glob(records + "/spare.*/config.json")
			fresh := slices.DeleteFunc(slices.Clone(spares), func(path string) bool { return slices.Contains(seen, path) })
			if len(spares) != 2 || len(starting) > 0 || len(fresh) != want {
				return false
			}
			seen = append(seen, fresh...)
			return true
		})
	}
	awaitNewSpares(2)
	c.Eventually("status shows both pools", func() bool {
		status := do(t, c, "status")
		return strings.Contains(status, "256 MiB: 2 of 2 ready") && strings.Contains(status, "no image misspelled")
	})
	do(t, c, "drive", "create", "project")
	do(t, c, "sandbox", "create", "pooled", "--memory", "256", "--drive-fork", "project=/work")
	awaitNewSpares(1)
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
	awaitNewSpares(2)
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
