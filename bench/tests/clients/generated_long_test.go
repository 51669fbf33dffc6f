//go:build long

package clients

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

// TestGeneratedClients generates clients from the OpenAPI document, with the commands of the guide,
// and runs the examples that use them beside the public SDKs.
func TestGeneratedClients(t *testing.T) {
	cluster.Need(t)
	bin, err := cluster.Build(t.TempDir())
	must(t, err)
	c := cluster.New(t, cluster.Options{Bin: bin, Platform: []string{"--api", "127.0.0.1:0", "--gateway", "127.0.0.1:0"}})
	images(t, bin, c.Data)
	c.Up()
	c.WaitFor("healthy")

	t.Run("python", func(t *testing.T) {
		sdk, generator, dir := python(t), pythonWith(t, "testdata/openapi-python"), t.TempDir()
		path := filepath.Dir(sdk[0]) + ":" + filepath.Dir(generator[0])
		output := runExample(t, c, dir, path, "py")
		if strings.Contains(output, "WARNING") { // the generator has left out a part of the document
			t.Error(output)
		}
		runWithEnv(t, c, dir, path, "python - shop-py <"+generator[1])
	})
	t.Run("typescript", func(t *testing.T) {
		sdk, generator := filepath.Dir(javascript(t)[1]), filepath.Dir(javascriptWith(t, "testdata/openapi-js")[1])
		dir := filepath.Join(sdk, "example") // Node.js finds the packages of both directories
		must(t, os.Rename(generator, dir))
		runExample(t, c, dir, dir+"/node_modules/.bin", "ts")
	})
}

// runExample runs the guide's commands for a language, except the installation, and checks their effect.
func runExample(t *testing.T, c *cluster.Cluster, dir, path, language string) string {
	guide, err := os.ReadFile("../../../docs/guide/python-and-typescript.md")
	must(t, err)
	copyTo(t, dir, "../../../docs/examples/fork-and-merge")
	commands := regexp.MustCompile("```sh\n.* install .*\n([^`]*main\\." + language + "[^`]*)```").FindSubmatch(guide)
	if commands == nil {
		t.Fatalf("the guide has no commands for main.%s", language)
	}
	output, project := runWithEnv(t, c, dir, path, string(commands[1])), "shop-"+language
	for _, want := range []string{
		`(?s)diff --git a/src/price.txt b/src/price.txt\n.*-10\n\+12\n.*new file mode.*\+# Shop\n.*-10\n\+8\n`,
		project + `-discount was not merged: \[ ?'/src/price.txt' ?\]`, "files changed back: 1",
	} {
		if !regexp.MustCompile(want).MatchString(output) {
			t.Errorf("want %s in the output:\n%s", want, output)
		}
	}
	if got := do(t, c, "cat", project+":/src/price.txt") + do(t, c, "cat", project+":/README.md"); got != "10\n# Shop\n" {
		t.Errorf("the project has %q", got)
	}
	return output
}

// runWithEnv runs a script with what `agentdrive env` prints, and with further directories in PATH.
func runWithEnv(t *testing.T, c *cluster.Cluster, dir, path, script string) string {
	t.Helper()
	env := []string{"AGENTDRIVE_DATA=" + c.Data, "HOME=" + t.TempDir(), "PATH=" + path + ":" + os.Getenv("PATH"), "PYTHONDONTWRITEBYTECODE="}
	r := cluster.Exec(t.Context(), dir, casesLimit, env, "sh", "-ec", `eval "$("$0" env)"; `+script, c.Bin())
	if r.Code != 0 {
		t.Fatal(r)
	}
	return r.Stdout + r.Stderr
}
