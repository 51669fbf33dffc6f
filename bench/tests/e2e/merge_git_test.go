package e2e

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

// gitCommands are what an agent or a user does in a project. The first argument chooses a file, the second
// a line, and the third is a new word. No command edits a file's last line, where an undo accepts more than git.
const gitCommands = `
file() { find src -type f | sort | awk -v n=$1 '{ f[NR] = $0 } END { print f[n % NR + 1] }'; }
replace() { sed -i "$2s/.*/$3/" $(file $1); }
insert() { sed -i "$2s/^/$3\n\n/" $(file $1); }
delete() { sed -i "$2d" $(file $1); }
create() { seq -f "$3 %g" 24 >$(dirname $(file $1))/$3; }
remove() { git add -A; git rm -qf $(file $1); }
move() { git add -A; git mv $(file $1) $(dirname $(file $2))/$3; }
rewrite() { move "$@"; sed -i "$2s/.*/$3/" $(find src -name $3); }
add() { git add -A; }
commit() { git add -A; git commit -q --allow-empty -m $3; }
pull() { commit "$@"; git pull -q --no-rebase --no-edit -X theirs origin v$(($1 % 4)) >/dev/null 2>&1 || git reset -q --hard; }
build() { make -s; }
`

// gitProject makes a repository whose tags v0 to v3 are ahead of main.
const gitProject = `git init -q -b main; mkdir -p src/a src/b src/c
for f in a/1 a/2 a/3 b/4 c/5 6 7 8; do seq -f "$f %g" 24 | sed '8~8s/^/\n/' >src/$f; done
echo /dist >.gitignore; printf 'dist/all: $(shell find src)\n\tmkdir -p dist; find src -type f | sort | xargs cat >$@\n' >Makefile
commit 0 0 base; git checkout -qb next
replace 0 2 u0; create 3 0 u0; commit 0 0 u0; git tag v0
replace 0 2 u1; rewrite 1 3 u1; commit 0 0 u1; git tag v1
git rm -q $(find src -name u0); mkdir src/d; seq 30 >src/d/u2; commit 0 0 u2; git tag v2
replace 0 2 u3; sed -i 5d src/d/u2; commit 0 0 u3; git tag v3
git checkout -q main`

// randomWork returns a script of random commands.
func randomWork(r *rand.Rand, who string) string {
	commands := strings.Fields("replace replace insert delete create remove move rewrite add commit pull pull build build")
	var steps []string
	for i := range 2 + r.IntN(4) {
		steps = append(steps, fmt.Sprintf("%s %d %d %s%d", commands[r.IntN(len(commands))], r.IntN(100), 1+r.IntN(16), who, i))
	}
	return strings.Join(steps, "; ")
}

// gitComparison has a drive with a directory for each seed, and compares what happens there with git on a local disk.
type gitComparison struct {
	t                *testing.T
	c                *cluster.Cluster
	local            string
	clean, conflicts int
}

func (g *gitComparison) sh(dir, script string) string {
	g.t.Helper()
	return must(g.t, dir, "sh", "-ec", gitCommands+script)
}

// check runs a command of agentdrive for the project, and the equivalent script in the local reference.
func (g *gitComparison) check(story, project, reference, script string, command ...string) {
	g.t.Helper()
	const files = "find src -type f | sort | xargs grep -H ''"
	before, commits := g.sh(project, files), g.sh(project, "git rev-list --all")
	gitErr := try(reference, "sh", "-ec", script)
	r := g.c.Run(append(command, "--path", "/"+filepath.Base(project))...)
	want := before
	if gitErr == nil {
		g.clean++
		want = g.sh(reference, files)
	} else {
		g.conflicts++
	}
	if got := g.sh(project, files); (r.Code == 0) != (gitErr == nil) || got != want {
		g.t.Errorf("%s\n%v\ngit: %v\n%s", story, r, gitErr, g.sh(g.local, fmt.Sprintf("diff -ru %s/src %s/src || :", reference, project)))
	}
	g.sh(project, "git fsck --strict --no-dangling; git status -s; git rev-list --count "+strings.ReplaceAll(commits, "\n", " "))
	if stale := g.sh(project, "make -s; find src -type f | sort | xargs cat | diff - dist/all || :"); stale != "" {
		g.t.Errorf("%s: the next build is out of date:\n%s", story, stale)
	}
}

func compareWithGit(t *testing.T, c *cluster.Cluster, seeds uint64) {
	g := &gitComparison{t: t, c: c, local: t.TempDir()}
	g.sh(g.local, "mkdir origin; cd origin; "+gitProject)
	parent := newForkedDrive(t, c, "compared", fmt.Sprintf(
		"git clone -q --single-branch --no-tags --no-local --template= %s/origin p; make -sC p; for i in $(seq 0 %d); do cp -a p merge$i; cp -a p undo$i; done", g.local, seeds-1))
	fork := parent.fork("compared-fork")
	c.Do("drive", "set", parent.name, "--history", "1d")
	write(t, g.local+"/token", c.Do("token", "create", parent.name, "--labels", "agentdrive/author=agent"))
	agent := c.Mount(parent.name, "compared-agent", "--token-file", g.local+"/token")
	for seed := range seeds {
		r := rand.New(rand.NewPCG(seed, 3))
		ours, theirs := randomWork(r, "o"), randomWork(r, "t")
		story := fmt.Sprintf("seed %d: ours %q, theirs %q", seed, ours, theirs)

		name := fmt.Sprint("/merge", seed)
		g.sh(parent.dir+name, ours+"; cp -a . "+g.local+name)
		g.sh(fork.dir+name, theirs+"; cp -a . "+g.local+name+"-fork")
		g.sh(g.local+name, "commit 0 0 ours; cd .."+name+"-fork; commit 0 0 theirs")
		g.check("merge of "+story, parent.dir+name, g.local+name, "git pull -q --no-rebase --no-edit .."+name+"-fork main", "drive", "merge", fork.name)

		name = fmt.Sprint("/undo", seed)
		record := fmt.Sprintf("; rm -rf %[1]s/src; cp -r src %[1]s; cd %[1]s; commit 0 0 state", g.local+name)
		g.sh(parent.dir+name, "git init -q "+g.local+name+record)
		g.sh(agent+name, theirs+record)
		g.sh(parent.dir+name, ours+record)
		g.check("undo of "+story, parent.dir+name, g.local+name, "git revert --no-commit HEAD~", "drive", "undo", parent.name, "--by", "agent")
	}
	if g.clean == 0 || g.conflicts == 0 {
		t.Errorf("the seeds gave %d clean results and %d conflicts", g.clean, g.conflicts)
	}
	t.Logf("%d clean results and %d conflicts", g.clean, g.conflicts)
}

// checkBothPulled covers what random commands do not: exclusions, edits from before the fork, and a file that
// git converts, for which the times that git saw on the mount must be those that the servers have.
func checkBothPulled(t *testing.T, c *cluster.Cluster) {
	parent := newForkedDrive(t, c, "pulled", `git init -q -b main; mkdir docs; seq 9 | tee docs/a >b; echo 'a filter=f' >.gitattributes
		git config filter.f.clean 'tr 1-9 A-I'; git config filter.f.smudge 'tr A-I 1-9'; git add .; git commit -qm base
		git checkout -qb up; sed -i 1s/1/up/ docs/a b; echo z >docs/z; git add .; git commit -qm up; git checkout -q main; echo edit >>b`)
	fork := parent.fork("pulled-1")
	parent.sh("git merge -q --autostash up")
	fork.sh("git merge -q --autostash up; git checkout -q b; sed -i 1s/up/1/ docs/a; rm docs/z")
	wantFailure(t, c.Run("drive", "merge", fork.name, "--exclude", "docs"), "exclude .git too")
	c.Do("drive", "merge", fork.name, "--exclude", "docs", "--exclude", ".git")
	wantText(t, "after the first merge", parent.sh("git status -s"), "")
	c.Do("drive", "merge", fork.name)
	wantText(t, "after the second merge", parent.sh("git status -s"), " M docs/a\n D docs/z\n")
}

// checkGitCheckouts covers the states of a checkout that random commands do not reach.
func checkGitCheckouts(t *testing.T, c *cluster.Cluster) {
	parent := newForkedDrive(t, c, "checkouts", "git init -q -b main; mkdir a b; seq 9 | tee a/f b/f >.env; git add .; git commit -qm base")
	sparse, worktree, odd := parent.fork("sparse"), parent.fork("worktree"), parent.fork("odd")

	sparse.sh("git sparse-checkout set a; echo sparse >>a/f; git commit -qam sparse")
	c.Do("drive", "merge", sparse.name)
	wantText(t, "after a sparse checkout", parent.sh("git checkout -q main; git status -s; git log -1 --format=%s; tail -qn1 a/f b/f"), "sparse\nsparse\n9\n")

	worktree.sh("git worktree add -q wt")
	c.Do("drive", "merge", worktree.name)
	parent.sh("git -C wt commit -q --allow-empty -m parent; echo /wt >>.git/info/exclude")
	wantText(t, "the branches of a merged worktree", parent.sh("git log -1 --format=%s wt --")+worktree.sh("git log -1 --format=%s wt --"), "parent\nbase\n")

	odd.sh(`printf '.env\ndist\n' >.gitignore; git rm -q --cached .env; mkdir dist; echo 1 >dist/app; sed -i 1d a/f; git add -A; git add -f dist/app
		mkdir sub; git update-index --add --cacheinfo 160000,$(git rev-parse HEAD),sub; git commit -qm odd`)
	c.Do("drive", "merge", odd.name)
	want := parent.sh("git merge-tree --write-tree HEAD from-odd/main")
	wantText(t, "the tree of the working files", parent.sh("git add -A; git write-tree"), want)
	_, recipe, _ := strings.Cut(read(t, "../../../docs/guide/merging-repositories.md"), "$ tree=")
	recipe, _, _ = strings.Cut(recipe, "```")
	parent.sh("tree=" + strings.ReplaceAll(recipe, "from-two", "from-odd"))
	wantText(t, "the guide's merge commit", parent.sh("git status -s; git log -1 --format=%T; git merge from-odd/main"), want+"Already up to date.\n")
}

// checkGitHooks reviews and merges a fork that has a commit, a hook and a setting that runs a program.
func checkGitHooks(t *testing.T, c *cluster.Cluster) {
	parent := newForkedDrive(t, c, "hooks", "git init -q -b main; echo 1 >notes; git add .; git commit -qm base")
	fork := parent.fork("hooked")
	fork.sh(`echo 2 >notes; git commit -qam fork; printf '#!/bin/sh\ntouch ran' >.git/hooks/pre-commit; chmod +x .git/hooks/pre-commit
		git config core.fsmonitor 'touch ran'`)
	wantNamed := func(args ...string) {
		t.Helper()
		if r := c.Run(append([]string{"drive"}, args...)...); r.Code != 0 || !strings.Contains(r.Stderr, `"/.git/config", "/.git/hooks/pre-commit"`) {
			t.Errorf("want a warning of the hook and the setting: %v", r)
		}
	}
	wantNamed("diff", fork.name, "--patch", "--gitignore", "--exclude", ".git")
	wantNamed("diff", fork.name, "--path", "/notes")
	wantOutput(t, c.Run("drive", "diff", fork.name, "--path", "/notes", "--json"), `"git_programs":["/.git/config","/.git/hooks/pre-commit"]`)
	wantNamed("merge", fork.name, "--exclude-git-programs")
	wantText(t, "the parent", parent.sh("git status -s; git commit -q --allow-empty -m parent; git log --format=%s; ls"), "parent\nfork\nbase\nnotes\n")
	wantNamed("merge", fork.name, "--gitignore")
	parent.sh("git commit -q --allow-empty -m hooked; test -e ran")
}
