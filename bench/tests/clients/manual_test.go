package clients

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/testnet"
)

// examples returns the sh blocks of a page as one script, up to the text end unless that is empty.
func examples(t *testing.T, page, end string) string {
	text, err := os.ReadFile("../../../" + page)
	if err != nil {
		t.Fatal(err)
	}
	before := string(text)
	if end != "" {
		before, _, _ = strings.Cut(before, end)
	}
	var script strings.Builder
	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(before, -1) {
		script.WriteString(block[1])
	}
	return script.String()
}

// The manual's examples run as written in a copy of the project. Those for three
// hosts run in bench/tests/e2e.
func TestManual(t *testing.T) {
	cluster.Need(t)
	bin, err := cluster.Build(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	c := cluster.New(t, cluster.Options{Bin: bin, Platform: []string{}})
	const copyProject = `git ls-files -coz --exclude-standard | tar --null --ignore-failed-read -cT - | tar -xC "$0"`
	if r := cluster.Exec(t.Context(), "../../..", installLimit, nil, "sh", "-c", copyProject, c.Root); r.Code != 0 {
		t.Fatal(r)
	}
	images(t, bin, c.Data)
	env := []string{"TMPDIR=" + t.TempDir(), "PATH=" + c.Root + "/bin:" + pathWithInstaller(t), "MAKEFLAGS="}
	for _, page := range []struct {
		name string
		want []string
	}{
		{"README.md", []string{"\nhello\nhello\n"}},
		{"docs/guide/snapshots.md", []string{"\nM /notes\n", "\n+second draft\n", "\nsecond draft\n", "\nfirst draft\n"}},
		{"docs/guide/volumes.md", []string{"2.0 GiB"}},
		{"docs/guide/overlays.md", []string{"committed to drive attempt: 0 added, 1 modified", "\n+better draft\n"}},
		{"docs/guide/getting-started.md", []string{
			" hello\n+red\n", " hello\n+green\n", " hello\n+blue\n", "\nhello\ngreen\n",
			"\nshared\n", "the sandbox reads: written on", "written in a sandbox\n", "still writable\n",
		}},
	} {
		r := cluster.Exec(t.Context(), c.Root, installLimit+casesLimit, env, "bash", "-exc", examples(t, page.name, ""))
		for _, want := range page.want {
			if r.Code != 0 || !strings.Contains(r.Stdout, want) {
				t.Fatalf("%s: want %q: %v", page.name, want, r)
			}
		}
	}
	if _, err := os.Stat(c.Data); !os.IsNotExist(err) {
		t.Errorf("`make down` left the data directory: %v", err)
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
