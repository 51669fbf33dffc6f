//go:build long

package clients

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

// The examples of docs/guide/recipes.md run as written, except that the packages come from a drive:
// the sandboxes of a test reach no registry.
func TestRecipes(t *testing.T) {
	cluster.Need(t, "npm")
	sdk := sandboxPackages(t, "testdata/openai")
	tarballs := installed(t, "testdata/pnpm/packages.txt", func(string) [][]string {
		return [][]string{{"xargs", "-a", "packages.txt", "npm", "pack", "--silent"}}
	})
	bin, err := cluster.Build(t.TempDir())
	must(t, err)
	c := cluster.New(t, cluster.Options{Bin: bin, Platform: []string{"--api", "127.0.0.1:0", "--gateway", "127.0.0.1:0"}})
	images(t, bin, c.Data)
	c.Up()
	c.WaitFor("healthy")
	offline := strings.NewReplacer(
		"sandbox exec planner 'pip install --quiet --no-compile --target /history/lib openai-agents'", "cp -r "+sdk+" history:/lib",
		"drive create cache", "drive create cache; agentdrive cp "+tarballs+"/*.tgz cache:/",
		"pnpm@11", "--offline /cache/pnpm-*.tgz",
		"/cache/pnpm lodash", "/cache/pnpm --offline /cache/lodash-*.tgz",
	)
	env := []string{"AGENTDRIVE_DATA=" + c.Data, "PATH=" + filepath.Dir(bin) + ":" + os.Getenv("PATH")}
	earlier := ""
	for _, recipe := range []struct {
		name, end, want string
		times           int
	}{
		{"files", "## Share tool", "all tests pass\n", 1},
		{"history", "## Share a dataset", "40 messages, 40 outputs\n", 1},
		{"dataset", "## Share a package", "3000000 /data/rows.csv\n", 2},
		{"cache", "For other tools", "installed-in-", 8},
	} {
		script := strings.TrimPrefix(examples(t, "docs/guide/recipes.md", recipe.end), earlier)
		earlier += script
		t.Run(recipe.name, func(t *testing.T) {
			r := cluster.Exec(t.Context(), t.TempDir(), casesLimit, env, "bash", "-exc", offline.Replace(script))
			if r.Code != 0 || strings.Count(r.Stdout, recipe.want) != recipe.times {
				t.Errorf("want %q %d times: %v", recipe.want, recipe.times, r)
			}
		})
	}
}

// The examples of docs/guide/ssh.md run as written, except that the server's packages come through standard input.
func TestSSHRecipe(t *testing.T) {
	cluster.Need(t, "ssh", "curl")
	packages := installed(t, "testdata/sshd/packages.txt", func(dir string) [][]string {
		return [][]string{{"mkdir", "partial"}, {"touch", "status"}, { // with all that they depend on
			"xargs", "-a", "packages.txt", "apt-get", "install", "-qq", "--download-only", "--no-install-recommends",
			"-o", "Dir::State::status=" + dir + "/status", "-o", "Dir::Cache=" + dir, "-o", "Dir::Cache::archives=" + dir,
		}}
	})
	bin, err := cluster.Build(t.TempDir())
	must(t, err)
	c := cluster.New(t, cluster.Options{Bin: bin, Platform: []string{"--api", "127.0.0.1:0", "--gateway", "127.0.0.1:0"}})
	images(t, bin, c.Data)
	c.Up()
	c.WaitFor("healthy")
	script := strings.NewReplacer(
		"agentdrive sandbox exec dev 'apt-get update", "(cd "+packages+"; tar -c *.deb) | agentdrive sandbox exec dev 'tar -xC /tmp",
		"openssh-server'", "--allow-downgrades /tmp/*.deb'",
	).Replace(examples(t, "docs/guide/ssh.md", "## Editors"))
	env := []string{"AGENTDRIVE_DATA=" + c.Data, "PATH=" + filepath.Dir(bin) + ":" + os.Getenv("PATH"), "SSH_AUTH_SOCK="}
	r := cluster.Exec(t.Context(), t.TempDir(), casesLimit, env, "bash", "-exc", script)
	if r.Code != 0 || !strings.Contains(r.Stdout, "logged in as root\n") || !strings.Contains(r.Stdout, "served from the sandbox\n") {
		t.Error(r)
	}
}
