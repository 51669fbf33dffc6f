package clients

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/testing/testnet"
)

const (
	installLimit  = 8 * time.Minute
	defaultPython = "3.15" // also in scripts/check-sdk
)

// cache is where what was downloaded stays between runs, outside the
// repository.
func cache(t testing.TB) string {
	t.Helper()
	dir, err := os.UserCacheDir()
	if err != nil { // no home
		dir = os.TempDir()
	}
	dir = filepath.Join(dir, "agentdrive-clients")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	return dir
}

// lock waits for exclusive use of a directory of the cache, which tests in several
// processes share.
func lock(t testing.TB, dir string) *lockfile.Lock {
	t.Helper()
	l, err := lockfile.Wait(t.Context(), dir+".lock")
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// installed returns a directory of the cache into which make has installed what
// the file pins. A directory that make did not finish is made anew.
func installed(t *testing.T, pins string, steps func(dir string) [][]string) string {
	t.Helper()
	return installedAs(t, filepath.Base(filepath.Dir(pins)), pins, steps)
}

// installedAs is installed for pins that are installed in several ways, each with its own name.
func installedAs(t *testing.T, name, pins string, steps func(dir string) [][]string) string {
	t.Helper()
	text, err := os.ReadFile(pins)
	if err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(cache(t), fmt.Sprintf("%s-%.6x", name, sha256.Sum256(text)))
	defer lock(t, dir).Close()
	whole := filepath.Join(dir, "whole")
	if _, err := os.Stat(whole); err == nil {
		return dir
	}
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	copyTo(t, dir, filepath.Dir(pins))
	for _, step := range steps(dir) {
		if r := cluster.Exec(context.Background(), dir, installLimit, nil, testnet.Installer(step...)...); r.Code != 0 {
			t.Fatal(r)
		}
	}
	if err := os.WriteFile(whole, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	return dir
}

func copyTo(t *testing.T, dir, from string) {
	t.Helper()
	if err := os.CopyFS(dir, os.DirFS(from)); err != nil {
		t.Fatal(err)
	}
}

// javascript returns the command that runs the cases of the client of npm.
func javascript(t *testing.T) []string { return javascriptWith(t, "testdata/js") }

// javascriptWith returns the command that runs main.mjs in source, with its packages.
func javascriptWith(t *testing.T, source string) []string {
	need.Programs(t, "node", "npm")
	dir := installed(t, source+"/package-lock.json", func(string) [][]string {
		return [][]string{{"npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund"}}
	})
	programs := t.TempDir()
	copyTo(t, programs, source)
	if err := os.Symlink(filepath.Join(dir, "node_modules"), filepath.Join(programs, "node_modules")); err != nil {
		t.Fatal(err)
	}
	return []string{"node", filepath.Join(programs, "main.mjs")}
}

// python returns the command that runs the cases of the client of PyPI.
func python(t *testing.T) []string { return pythonWith(t, "testdata/python") }

// pythonWith returns the command that runs main.py in source, with its packages.
func pythonWith(t *testing.T, source string) []string {
	dir := installed(t, source+"/requirements.txt", func(string) [][]string {
		return pipSteps(t, pythonVersion(t, source))
	})
	programs := t.TempDir()
	copyTo(t, programs, source)
	return []string{filepath.Join(dir, "env/bin/python"), filepath.Join(programs, "main.py")}
}

// pythonVersion returns the version of Python for which the packages in source are pinned.
// blaxel does not install on the default one, so .python-version names an older one for it.
func pythonVersion(t *testing.T, source string) string {
	pins, err := os.ReadFile(source + "/requirements.txt")
	must(t, err)
	if !strings.Contains(string(pins), "\nblaxel==") {
		return defaultPython
	}
	version, err := os.ReadFile("../../../.python-version")
	must(t, err)
	return strings.TrimSpace(string(version))
}

// pipSteps make the environment env with a version of Python, and run its pip on requirements.txt.
// They run outside the repository, so pyenv needs to be told the version.
func pipSteps(t *testing.T, version string, pipFlags ...string) [][]string {
	need.Programs(t, "python3")
	if runtime.GOARCH != "amd64" {
		t.Fatalf("the Python packages are pinned for amd64, not for %s", runtime.GOARCH)
	}
	return [][]string{
		{"env", "PYENV_VERSION=" + version, "python" + version, "-m", "venv", "env"},
		append([]string{
			"env/bin/python", "-m", "pip", "install", "--quiet", "--no-compile",
			"--require-hashes", "--no-deps", "--only-binary=:all:", "-r", "requirements.txt",
		}, pipFlags...),
	}
}

// images puts the platform's own images into the data directory of a cluster.
// They are built once for each version of their recipes, and kept in the cache.
func images(t testing.TB, bin, data string) {
	t.Helper()
	need.Programs(t, "mmdebstrap", "runc")
	recipes, err := os.ReadFile("../../../controlplane/node/image/base.go")
	if err != nil {
		t.Fatal(err)
	}
	kept := filepath.Join(cache(t), fmt.Sprintf("data-%.6x", sha256.Sum256(recipes)))
	defer lock(t, kept).Close()
	r := cluster.Exec(context.Background(), t.TempDir(), installLimit, nil, testnet.Installer(bin, "image", "build-base", "--data", kept)...)
	if r.Code != 0 {
		t.Fatalf("no images for sandboxes: %v", r)
	}
	if err := os.MkdirAll(data, 0o755); err != nil {
		t.Fatal(err)
	}
	// The blobs are large and never change, so they are linked where that is possible.
	const copyImages = `tar -c --exclude 'images/blobs/*' images | tar -xC "$0"
		ln images/blobs/* "$0/images/blobs" || cp images/blobs/* "$0/images/blobs"`
	r = cluster.Exec(context.Background(), kept, installLimit, nil, "sh", "-ec", copyImages, data)
	if r.Code != 0 {
		t.Fatal(r)
	}
}
