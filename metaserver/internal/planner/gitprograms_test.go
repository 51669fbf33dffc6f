package planner_test

import (
	"path"
	"strings"
	"testing"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

func joined(paths []meta.RawPath) string { return strings.Join(meta.PathStrings(paths), " ") }

// wantPrograms checks that a diff and a merge name the paths, that the option leaves them out, and that they stay pending.
func (w *mergeWorld) wantPrograms(want string) {
	w.t.Helper()
	changes, err := state.DiffWith(w.view(), &meta.DiffCall{To: meta.Version{Drive: w.drives["F"].id}, OnlyGitPrograms: true}, tree.NewMergeContents(w))
	w.must(err)
	var inDiff []meta.RawPath
	for _, c := range changes {
		inDiff = append(inDiff, meta.RawPath(c.Path))
	}
	before := w.read(w.drives["P"])
	without := w.playMerge([]string{"merge", "programs"})
	after := w.read(w.drives["P"])
	for p := range strings.FieldsSeq(want) {
		if a, b := before[p], after[p]; (a == nil) != (b == nil) || a != nil && (a.data != b.data || a.Mode != b.Mode) {
			w.t.Errorf("the option has let the merge change %s", p)
		}
	}
	with := w.playMerge([]string{"merge"})
	if !without.Applied || without.GitPrograms != nil || !with.Applied || with.LeftOutGitPrograms != nil {
		w.t.Errorf("with the option: %+v; without: %+v", without, with)
	}
	for what, got := range map[string][]meta.RawPath{"the diff names": inDiff, "the option leaves out": without.LeftOutGitPrograms, "the next merge brings": with.GitPrograms} {
		if joined(got) != want {
			w.t.Errorf("%s %q, want %q", what, joined(got), want)
		}
	}
	if p, f := w.listing("P"), w.listing("F"); p != f && !strings.Contains(p, "index") { // two indexes are merged by entries
		w.t.Errorf("the parent has %q, and the fork %q", p, f)
	}
}

func TestGitProgramsOfRealRepositories(t *testing.T) {
	const start = "git init -q -b main P; cd P; git config alias.st '!git status'; echo 1 >a; git add a; git commit -qm 1"
	for script, want := range map[string]string{
		"echo 2 >a; git commit -qam 2; git tag v; git switch -qc b; echo 3 >a; git stash -q; git gc -q; echo x >>.git/info/exclude": "",
		"git config user.name N; git remote add origin https://example.org/r; git config branch.main.remote origin":                 "",
		"git clone -q . nested; git clone -q --bare . bare":                                                                         "",

		"echo x >.git/hooks/pre-commit; echo 2 >a; git commit -qnam 2":                                   "/.git/hooks/pre-commit",
		"git config core.fsmonitor x":                                                                    "/.git/config",
		"git config --unset alias.st":                                                                    "/.git/config",
		"echo '* filter=x' >.git/info/attributes":                                                        "/.git/info/attributes",
		"git config -f .git/config.worktree core.pager x":                                                "/.git/config.worktree",
		"echo ../elsewhere >.git/commondir":                                                              "/.git/commondir",
		"git worktree add -q wt; git -C wt config -f ../.git/worktrees/wt/config.worktree core.editor x": "/.git/worktrees/wt/config.worktree /wt/.git",
		"git clone -q . d/nested; echo x >d/nested/.git/hooks/post-checkout":                             "/d/nested/.git/hooks/post-checkout",
		"git clone -q --bare . bare; git -C bare config include.path x":                                  "/bare/config",
		"git clone -q --bare . .git/modules/a/b; echo x >.git/modules/a/b/hooks/update":                  "/.git/modules/a/b/hooks/update",
		"mkdir .git/rebase-merge; echo exec x >.git/rebase-merge/git-rebase-todo":                        "/.git/rebase-merge/git-rebase-todo",
	} {
		t.Run(script, func(t *testing.T) {
			w, dir := newMergeWorld(t), t.TempDir()
			runGit(t, dir, start)
			w.upload("P", dir)
			w.fork()
			runGit(t, dir, "cp -a P F; cd F; "+script)
			w.upload("F", dir)
			w.wantPrograms(want)
		})
	}
}

const bareMinimum = "P line r/.git/HEAD ref; P put r/.git/objects/x 1; P put r/.git/refs/x 1; P put r/.git/hooks/a.sample 1; P put r/.git/hooks/old 1; "

func TestGitProgramsByRenamesAndLinks(t *testing.T) {
	for steps, want := range map[string]string{
		"fork; F mv r/.git/hooks/a.sample r/.git/hooks/a": "/r/.git/hooks/a",
		"fork; F chmod r/.git/hooks/old":                  "/r/.git/hooks/old",
		"fork; F rm r/.git/hooks/old":                     "",
		"fork; F mv r moved":                              "",
		"fork; F put s/.GIT/hooks/a 1":                    "/s/.GIT/hooks/a",
		"P put d/config 1; P put d/objects/x 1; P put d/refs/x 1; fork; F put d/HEAD 1": "/d/HEAD",
	} {
		t.Run(steps, func(t *testing.T) {
			w := newMergeWorld(t)
			w.play(bareMinimum + steps)
			w.wantPrograms(want)
			w.deleteDrives()
		})
	}
	for _, link := range []string{"/s/.git", "/r/.git/hooks/b.sample", "/r/.git/info"} {
		w := newMergeWorld(t)
		w.play(bareMinimum + "fork")
		fork := w.drives["F"]
		w.call(fork, &meta.Make{Parent: w.mkdirAll(fork, path.Dir(link)), Name: path.Base(link), Mode: meta.ModeSymlink | 0o777, Target: "../x"})
		w.wantPrograms(link)
	}
}

func TestSourcesThatAreHooks(t *testing.T) {
	const script = bareMinimum + "P put r/bin/check 1; P put r/other 1; "
	t.Run("hard link", func(t *testing.T) {
		w := newMergeWorld(t)
		w.play(script + "P ln r/bin/check r/.git/hooks/a; fork; F put r/bin/check 2; F put r/other 2")
		w.wantPrograms("/r/.git/hooks/a /r/bin/check")
	})
	for link, target := range map[string]string{"/r/.git/hooks/a": "../../bin/check", "/r/.git/hooks": "../bin"} {
		t.Run(link, func(t *testing.T) {
			w := newMergeWorld(t)
			w.play("P put r/.git/HEAD 1; P put r/bin/check 1; P put r/other 1")
			p := w.drives["P"]
			w.call(p, &meta.Make{Parent: w.mkdirAll(p, path.Dir(link)), Name: path.Base(link), Mode: meta.ModeSymlink | 0o777, Target: target})
			w.play("fork; F put r/bin/check 2; F put r/other 2")
			w.wantPrograms("/r/bin/check")
		})
	}
	for steps, want := range map[string]string{"F put r/bin/check 2": "/r/bin/check", "F mv r/bin/check r/moved; F put r/moved 2": "/r/moved"} {
		t.Run("linked after the fork; "+steps, func(t *testing.T) {
			w := newMergeWorld(t)
			w.play(script + "fork; P ln r/bin/check r/.git/hooks/a; " + steps)
			o := tree.MergeOptions{MergeOptions: meta.MergeOptions{ExcludeGitPrograms: true}, Contents: tree.NewMergeContents(w)}
			if r, err := state.PreviewMergeWith(w.view(), w.drives["F"].id, o); joined(r.LeftOutGitPrograms) != want && (err == nil || !strings.Contains(err.Error(), want)) {
				t.Errorf("the option neither leaves out %s nor refuses: %+v, %v", want, r, err)
			}
			if got := joined(w.playMerge([]string{"merge"}).GitPrograms); got != want {
				t.Errorf("the merge names %q", got)
			}
		})
	}
}

func TestMergeNamesGitProgramsUnderAnyFilter(t *testing.T) {
	const hook = "/r/.git/hooks/new"
	for options, isMerged := range map[string]bool{"gitignore": true, "whole": true, "path=r": true, "exclude=.git": false, "path=a": false} {
		w := newMergeWorld(t)
		w.play(bareMinimum + "fork; F line .gitignore .git; F put a 1; F put r/.git/hooks/new 1")
		reply := w.playMerge([]string{"merge", options})
		named := map[bool]string{true: joined(reply.GitPrograms), false: joined(reply.LeftOutGitPrograms)}
		if named[isMerged] != hook || named[!isMerged] != "" || (w.read(w.drives["P"])[hook] != nil) != isMerged {
			t.Errorf("%s: %+v", options, reply)
		}
	}
}

// The fork has not changed the hook, but wins a conflict with its whole repository.
func TestGitProgramThatTheParentHadRemoved(t *testing.T) {
	w := newMergeWorld(t)
	w.play(bareMinimum + "fork; P rm r/.git/hooks/old; P put r/.git/description 1; F put r/.git/description 2")
	o := tree.MergeOptions{MergeOptions: meta.MergeOptions{ExcludeGitPrograms: true}, Prefer: meta.MergeTheirs, Contents: tree.NewMergeContents(w)}
	if _, err := state.PreviewMergeWith(w.view(), w.drives["F"].id, o); err == nil || !strings.Contains(err.Error(), "hooks/old") {
		t.Errorf("with the option: %v", err)
	}
	if got := joined(w.playMerge([]string{"merge", "theirs"}).GitPrograms); got != "/r/.git/hooks/old" {
		t.Errorf("the merge names %q", got)
	}
}
