package clients

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testnet"
)

// printed returns the script that `make up` prints.
func printed(t *testing.T) string {
	t.Helper()
	text, err := os.ReadFile("../../scripts/sandbox.md")
	if err != nil {
		t.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(text), "```sh\n")
	lines, _, found := strings.Cut(rest, "```\n")
	if !found {
		t.Fatalf("no script in %s", text)
	}
	return lines
}

func TestReadmeShowsTheScript(t *testing.T) {
	readme, err := os.ReadFile("../../README.md")
	if err != nil {
		t.Fatal(err)
	}
	var shown strings.Builder
	for line := range strings.Lines(printed(t)) {
		shown.WriteString("    " + line)
	}
	if !strings.Contains(string(readme), "\n\n"+shown.String()+"\n") {
		t.Errorf("README.md does not show what `make up` prints:\n%s", shown.String())
	}
}

// script runs what `make up` prints, as it is, in a directory like that of the
// project after `make up`.
func script(t *testing.T, c *cluster.Cluster) {
	dir := filepath.Join(c.Root, "clone")
	if err := os.MkdirAll(filepath.Join(dir, "bin"), 0o755); err != nil {
		t.Fatal(err)
	}
	for name, to := range map[string]string{"bin/agentdrive": c.Bin(), "data": c.Data} {
		if err := os.Symlink(to, filepath.Join(dir, name)); err != nil {
			t.Fatal(err)
		}
	}
	drive := filepath.Join(dir, "mnt/a")
	do(t, c, "drive", "create", "demo")
	do(t, c, "mount", "demo", drive)
	if err := os.MkdirAll(filepath.Join(drive, "projects/alpha"), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(drive, "projects/alpha/hello.txt"), []byte("from the host\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	begin := time.Now()
	r := cluster.Exec(context.Background(), dir, casesLimit, []string{"TMPDIR=" + t.TempDir(), "PATH=" + pathWithInstaller(t)}, "bash", "-ec", printed(t))
	t.Logf("%.1f s", time.Since(begin).Seconds())
	if r.Code != 0 || !strings.Contains(r.Stdout, "the sandbox reads: from the host\n") || !strings.HasSuffix(r.Stdout, "written in a sandbox\n") {
		t.Error(r)
	}
}

// pathWithInstaller returns a PATH whose npm can download packages.
func pathWithInstaller(t *testing.T) string {
	npm, err := exec.LookPath("npm")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	wrapper := "#!/bin/sh\nexec '" + strings.Join(testnet.Installer(npm), "' '") + "' \"$@\"\n"
	if err := os.WriteFile(filepath.Join(dir, "npm"), []byte(wrapper), 0o755); err != nil {
		t.Fatal(err)
	}
	return dir + ":" + os.Getenv("PATH")
}
