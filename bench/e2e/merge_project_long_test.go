//go:build long

package e2e

import (
	"fmt"
	"strings"
	"testing"
)

// Eight forks of a Node.js project each install, edit one shared file, add a test, run the tests and commit.
func TestEightForksOfAProject(t *testing.T) {
	fit(t, "git", "node", "npm")
	c := start(t, 1)
	npm := "export npm_config_cache=" + t.TempDir() + " npm_config_offline=true npm_config_audit=false npm_config_fund=false npm_config_update_notifier=false; "
	parent := newForkedDrive(t, c, "project", npm+`mkdir test vendor package
		echo '{"name": "twice", "version": "1.0.0", "bin": "index.js"}' >package/package.json
		echo 'module.exports = n => 2 * n' >package/index.js
		(cd vendor; npm pack ../package); rm -r package
		echo '{"name": "app", "scripts": {"test": "node --test test/*.js"}, "dependencies": {"twice": "file:vendor/twice-1.0.0.tgz"}}' >package.json
		for i in $(seq 8); do printf 'exports.f%d = n => {\n  return 0 // f%d\n}\n\n' $i $i; done >index.js
		echo node_modules >.gitignore; echo 'require("..")' >test/load.js
		git init -q -b main; git add .; git commit -qm base`)
	var forks []forkedDrive
	for i := 1; i <= 8; i++ {
		fork := parent.fork(fmt.Sprint("agent-", i))
		fork.sh(npm + fmt.Sprintf(`npm install
			sed -i 's|return 0 // f%[1]d|return require("twice")(n) + %[1]d|' index.js
			echo 'require("assert").equal(require("..").f%[1]d(10), 2%[1]d)' >test/f%[1]d.js
			npm test; git add .; git commit -qm f%[1]d`, i))
		forks = append(forks, fork)
	}
	for _, fork := range forks {
		c.Do("drive", "merge", fork.name)
	}
	if got := parent.sh(npm + "npm test; npm ls"); !strings.Contains(got, " pass 9\n") {
		t.Errorf("the project's tests:\n%s", got)
	}
	wantText(t, "the commits", parent.sh("git fsck --strict --no-dangling 2>&1; git log --branches --format=%s | sort | xargs"), "base f1 f2 f3 f4 f5 f6 f7 f8\n")
	wantText(t, "the status", parent.sh("git status --short | xargs"), "M index.js ?? test/f2.js ?? test/f3.js ?? test/f4.js ?? test/f5.js ?? test/f6.js ?? test/f7.js ?? test/f8.js\n")

	// git merges the same branches to the same files.
	parent.sh(`git add .; git commit -qm merged; git checkout -qb oracle @^
		for b in $(git branch --list 'from-*'); do git merge -q --no-edit $b; done; git diff --exit-code main`)
}
