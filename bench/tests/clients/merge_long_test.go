//go:build long

package clients

import (
	"fmt"
	"regexp"
	"strconv"
	"testing"

	"golang.org/x/sync/errgroup"

	"agentdrive/bench/cluster"
)

// makeRepository turns the package minimist into a repository. Its lint, coverage and audit steps go,
// with their tools. npm takes a package from its cache by checksum if the lock file has any URL for it.
const makeRepository = `cp -r /installed/node_modules/minimist/. .; cp /installed/package-lock.json .
node -e '
	const fs = require("fs"), p = require("./package.json"), lock = require("./package-lock.json")
	p.scripts = {test: "tape test/*.js"}
	p.devDependencies = require("/installed/package.json").devDependencies
	for (const [dir, x] of Object.entries(lock.packages)) if (dir) x.resolved = "http://127.0.0.1/" + dir + ".tgz"
	fs.writeFileSync("package.json", JSON.stringify(p, null, 2) + "\n")
	fs.writeFileSync("package-lock.json", JSON.stringify(lock, null, 2) + "\n")'
echo node_modules >.gitignore; git init -q -b main; git add .; git commit -qm base`

// addFeature changes index.js at a line of its own, and adds a test that fails without that.
const addFeature = `npm install
echo 'require("tape")("feature %[1]d", t => { require("..")([]); t.ok(globalThis.feature%[1]d); t.end() })' >test/feature%[1]d.js
if node test/feature%[1]d.js >/dev/null; then exit 1; fi
sed -i '/%[2]s/i globalThis.feature%[1]d = true;' index.js
npm test >/dev/null; git add .; git commit -qm feature%[1]d`

// Eight sandboxes each fork a real Node.js repository, install, edit, test and commit. All merge without a flag.
func TestEightSandboxesMerge(t *testing.T) {
	cluster.Need(t, "npm")
	packages := installed(t, "testdata/project/package-lock.json", func(string) [][]string {
		return [][]string{{"npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund", "--cache", "cache"}}
	})
	bin, err := cluster.Build(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	c := cluster.New(t, cluster.Options{Bin: bin, Platform: []string{"--api", "127.0.0.1:0", "--gateway", "127.0.0.1:0"}})
	images(t, bin, c.Data)
	c.Up()
	c.WaitFor("healthy")
	do(t, c, "drive", "create", "installed")
	if r := cluster.Exec(t.Context(), packages, installLimit, nil, "cp", "-r", "--parents", "cache", "node_modules/minimist", "package.json", "package-lock.json", c.Mount("installed", "installed")); r.Code != 0 {
		t.Fatal(r)
	}
	start := func(sandbox, flag string) {
		do(t, c, "sandbox", "create", sandbox, "--memory", "1024", "--drive", "installed=/installed", flag, "project=/work")
		do(t, c, "sandbox", "exec", sandbox, `cp -r /installed/cache ~/.npm; printf 'offline=true\naudit=false\nfund=false\nupdate-notifier=false\n' >~/.npmrc
			git config --global user.name agent && git config --global user.email agent@localhost`)
	}
	run := func(sandbox, script string) cluster.Result {
		return cluster.Exec(t.Context(), c.Root, casesLimit, nil, bin, "sandbox", "exec", "--data", c.Data, sandbox, "set -e; cd /work; "+script)
	}
	inParent := func(script string) string {
		t.Helper()
		r := run("parent", script)
		if r.Code != 0 {
			t.Fatal(r)
		}
		return r.Stdout
	}
	passed := func(output string) int {
		n, _ := strconv.Atoi(string(regexp.MustCompile(`(?s).*# pass +(\d+).*`).ReplaceAll([]byte(output), []byte("$1"))))
		return n
	}
	do(t, c, "drive", "create", "project")
	start("parent", "--drive")
	inParent(makeRepository)
	before := passed(inParent("cp -r . /tmp/copy; cd /tmp/copy; npm install; npm test"))

	lines := []string{
		"^function hasKey", "^function isNumber", "^module.exports", "var aliases = {}", "var defaults = ", "var notFlags = ", "^.for (var i = 0; i < args", "return argv;",
	}
	var agents errgroup.Group
	for i := range lines {
		start(fmt.Sprint("agent-", i), "--drive-fork")
	}
	for i, line := range lines {
		agents.Go(func() error {
			if r := run(fmt.Sprint("agent-", i), fmt.Sprintf(addFeature, i, line)); r.Code != 0 {
				return fmt.Errorf("%v", r)
			}
			return nil
		})
	}
	if err := agents.Wait(); err != nil {
		t.Fatal(err)
	}
	for i := range lines {
		do(t, c, "drive", "merge", fmt.Sprint("project-agent-", i))
	}

	// The parent has never installed anything.
	if after := passed(inParent("npm ls --all >/dev/null; npm test")); before < 100 || after != before+len(lines) {
		t.Errorf("%d assertions pass, and %d did before the merges", after, before)
	}
	wantOutput(t, c, "parent", "cd /work; git fsck --strict --no-dangling 2>&1; git log --branches --format=%s | sort",
		"base feature0 feature1 feature2 feature3 feature4 feature5 feature6 feature7")
	wantOutput(t, c, "parent", "cd /work; git status --short",
		"M index.js ?? test/feature1.js ?? test/feature2.js ?? test/feature3.js ?? test/feature4.js ?? test/feature5.js ?? test/feature6.js ?? test/feature7.js")
	// git merges the same branches to the same files.
	inParent(`git add .; git commit -qm merged; git checkout -qb oracle @^
		for b in $(git branch --list 'from-*'); do git merge -q --no-edit $b; done; git diff --exit-code main`)
	do(t, c, "fsck")
}
