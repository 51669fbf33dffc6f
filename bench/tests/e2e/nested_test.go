package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

// What is mounted inside a drive, another drive or a directory of the host, stays there
// whatever another mount of the outer drive does; nothing that is written there lands
// beneath.
func TestMountsInsideDrives(t *testing.T) {
	cluster.Need(t)
	c := start(t, 1)
	c.Do("drive", "create", "inner")
	a, b := c.Mount("demo", "a"), c.Mount("demo", "b")
	for _, dir := range []string{"/p/drive", "/p/bound"} {
		if err := os.MkdirAll(a+dir, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	inner := c.Mount("inner", "a/p/drive")
	bound := a + "/p/bound"
	if out, err := exec.Command("mount", "--bind", t.TempDir(), bound).CombinedOutput(); err != nil {
		t.Fatalf("mount --bind: %v %s", err, out)
	}
	stands := func(when string) {
		t.Helper()
		for _, dir := range []string{inner, bound} {
			write(t, dir+"/f", when)
			if out, err := exec.Command("mountpoint", dir).CombinedOutput(); err != nil {
				t.Fatalf("%s: %s", when, out)
			}
		}
	}
	stands("at first")
	// In each round one mount has seen what the other changes.
	for _, change := range []string{
		"touch p/new p/drive/beneath", "mkdir -p p/drive p/bound q", "rm -r p/drive",
		"mkdir p/drive", "mv p r", "rm -r r", "for i in $(seq 200); do touch $i; done",
	} {
		if err := filepath.WalkDir(a, func(string, os.DirEntry, error) error { return nil }); err != nil {
			t.Fatal(err)
		}
		_, _ = os.Stat(a + "/none")
		if out, err := exec.Command("sh", "-c", `cd "$0" && `+change, b).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v %s", change, err, out)
		}
		stands(change)
	}
	beneath(t, c, b)
	if out, err := exec.Command("umount", bound).CombinedOutput(); err != nil {
		t.Fatalf("umount: %v %s", err, out)
	}
	if r := c.Run("umount", a); r.Code == 0 {
		t.Error("the outer drive was unmounted under the inner one")
	}
	c.Do("umount", inner)
	c.Do("umount", a)
}

// beneath checks that no file was written to the outer drive.
func beneath(t *testing.T, c *cluster.Cluster, outer string) {
	t.Helper()
	out, err := exec.Command("find", outer, "-name", "f").CombinedOutput()
	if err != nil || strings.TrimSpace(string(out)) != "" {
		t.Errorf("beneath: %v %s", err, out)
	}
}
