package e2e

import "strings"

// branchFork gives a fork a repository, and compares each branch with what git stages in the plain directory.
func (r *randomRun) branchFork(d *randomDrive) {
	fork, clone := r.forkOf(d), r.t.TempDir()
	sh := func(script string) string {
		r.t.Helper()
		return strings.TrimSpace(must(r.t, clone, "env", "AGENTDRIVE_DATA="+r.c.Data, "sh", "-ec", script, binary, fork.name, fork.plain, fork.mounts[0]))
	}
	const withoutRules = `find "$2" "$3" -name .gitignore -prune -exec rm -r {} +; ` // a .gitignore with a hole is refused
	sh(withoutRules + `git init -q; git --work-tree "$2" add -A; git commit -qm first; "$0" cp -r .git "$1:/.git"`)
	for range 3 {
		r.work(fork)
		if r.IntN(2) == 0 {
			sh(`git -C "$3" add -A; git -C "$3" commit -qm turn`)
		}
		got := sh(withoutRules + `"$0" drive branch "$1" result >&2; git fsck --no-dangling; git ls-tree -r result`)
		if want := sh(`git read-tree --empty; git --work-tree "$2" add -A; git ls-tree -r "$(git write-tree)"`); got != want {
			r.t.Fatalf("the branch has\n%s\nwant\n%s", got, want)
		}
	}
	r.discard(fork)
}
