package root

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/plane"
)

func TestUpRemembersSettings(t *testing.T) {
	data := t.TempDir()
	t.Cleanup(func() { program(t, "down", "--data", data) })
	restart := func(wantRegion string, flags ...string) {
		t.Helper()
		if r := mustRun(t, "down", "--data", data); !strings.Contains(r.err, data) {
			t.Errorf("down does not name the directory: %v", r)
		}
		mustRun(t, append([]string{"up", "--detach", "--data", data}, flags...)...)
		var env map[string]string
		mustRun(t, "env", "--data", data, "--json").decode(t, &env)
		if env["BL_REGION"] != wantRegion {
			t.Fatalf("up %v: the region is %q, want %q", flags, env["BL_REGION"], wantRegion)
		}
	}
	restart("lab", "--regions", "lab")
	mustRun(t, "up", "--detach", "--data", data, "--regions", "lab", "--no-respawn=false")
	for _, flag := range []string{"--regions=other", "--groups=2", "--no-net-admin"} {
		name, _, _ := strings.Cut(flag, "=")
		if r := program(t, "up", "--detach", "--data", data, flag); r.code != cli.ExitRefused || !strings.Contains(r.err, name) {
			t.Errorf("%s on a running cluster: %v", flag, r)
		}
	}
	restart("lab")
	restart("other", "--regions", "other")

	wantStandby := func(want time.Duration) {
		t.Helper()
		if c, err := plane.In(cluster.Dir(data)).Load(); err != nil || c.StandbyAfter != want {
			t.Errorf("standby after %v, %v; want %v", c.StandbyAfter, err, want)
		}
	}
	wantStandby(15 * time.Second)
	if err := os.Remove(filepath.Join(data, "settings.json")); err != nil { // as the first release left it
		t.Fatal(err)
	}
	restart("lab", "--regions", "lab")
	wantStandby(0)
}
