package gitmerge

import (
	"cmp"
	"crypto/sha1"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"agentdrive/internal/testing/need"
)

// diskDir is a Dir on a local filesystem.
type diskDir string

func (d diskDir) Stat(p string) File {
	info, err := os.Lstat(filepath.Join(string(d), p))
	switch {
	case err != nil:
		return File{}
	case info.IsDir():
		return File{Type: Directory, Stamp: "directory"}
	}
	size := uint64(info.Size())
	return File{Type: Regular, Size: size, Seconds: info.ModTime().Unix(), Stamp: fmt.Sprint(sha1.Sum(d.ReadAt(p, 0, size)))}
}

func (d diskDir) List(p string) (names []string) {
	entries, _ := os.ReadDir(filepath.Join(string(d), p))
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}

func (d diskDir) ReadAt(p string, offset, n uint64) []byte {
	data, _ := os.ReadFile(filepath.Join(string(d), p))
	return data[offset : offset+n]
}

// sh runs a script, in which "c FILE TEXT" commits a file with its text as the message.
func sh(t testing.TB, dir, script string) string {
	t.Helper()
	need.Programs(t, "git")
	cmd := exec.Command("sh", "-ec", `c() { mkdir -p "$(dirname $1)"; echo $2 >$1; git add $1; git commit -qm $2; }; `+script)
	cmd.Dir = dir
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "GIT_CONFIG_NOSYSTEM=1", "GIT_ALLOW_PROTOCOL=file",
		"GIT_AUTHOR_NAME=test", "GIT_AUTHOR_EMAIL=test@example.org", "GIT_COMMITTER_NAME=test", "GIT_COMMITTER_EMAIL=test@example.org"}
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return strings.Join(strings.Fields(string(out)), " ")
}

// mergeOnDisk merges a git directory below base, ours and theirs in root.
func mergeOnDisk(t *testing.T, root, dir string, theirsWins, crossed, restore bool) (kept []string, conflict string) {
	ours, theirs := root+"/ours/"+dir, root+"/theirs/"+dir
	m := Merge{Base: diskDir(root + "/base/" + dir), Ours: diskDir(ours), Theirs: diskDir(theirs), Name: "f", OurName: "p", Crossed: crossed, MaxWrite: 1 << 20}
	m.Exists = func(p string) bool { return diskDir(root+"/theirs").Stat(p).Type != Missing }
	m.IsIgnored = func(p string) bool { return strings.HasPrefix(p, "ignored") }
	if restore {
		m.Base, m.Restore = m.Ours, true
	}
	r, conflict := m.Combine()
	if len(r.Locks) > 0 {
		return nil, "locked: " + strings.Join(r.Locks, " ")
	} else if conflict != "" {
		r = m.Choose(theirsWins)
	}
	if r.Refusal != "" {
		return nil, "refused: " + r.Refusal
	}
	for _, e := range r.Edits {
		err := os.RemoveAll(ours + "/" + e.Path)
		if e.Data != nil {
			err = os.WriteFile(ours+"/"+e.Path, e.Data, 0o644)
		} else if !e.Remove {
			err = exec.Command("cp", "-a", theirs+"/"+e.Path, ours+"/"+e.Path).Run()
		}
		if err != nil {
			t.Fatal(e.Path, err)
		}
	}
	for _, k := range r.Kept {
		kept = append(kept, k.As)
	}
	for _, sub := range r.Submodules {
		k, c := mergeOnDisk(t, root, dir+"/"+sub, theirsWins, crossed, restore)
		kept, conflict = append(kept, k...), cmp.Or(conflict, c)
	}
	return kept, conflict
}

func TestMerge(t *testing.T) {
	need.Time(t)
	const (
		tips    = `git for-each-ref --format='%(refname:short)=%(subject)'; `
		staged  = `git diff --cached --name-status; `
		stashes = `git log --all --format=%s | grep ^On | sort; git stash list --format=%s`
	)
	for _, c := range []struct {
		name, init, base, ours, theirs string
		theirsWins, crossed, restore   bool
		conflict, kept, check, want    string
	}{
		{name: "only they commit", ours: "touch a; git status", theirs: "c b t", want: "main=t"},
		{name: "only we commit", ours: "c b o", theirs: "touch a; git status; echo x >.git/ORIG_HEAD", want: "main=o"},
		{name: "both commit", ours: "c a o", theirs: "c a t", kept: "refs/heads/from-f/main", want: "from-f/main=t main=o"},
		{name: "sha256", init: "--object-format=sha256", ours: "c a o", theirs: "c a t; git gc -q", kept: "refs/heads/from-f/main", want: "from-f/main=t main=o"},
		{name: "both collect garbage", ours: "c a o; git gc -q", theirs: "c a t; git tag -am v v1; git gc -q", kept: "refs/heads/from-f/main",
			want: "from-f/main=t main=o v1=v"},
		{name: "we prune what they build on", base: "git checkout -qb old; c b old; git checkout -q main",
			ours: "git branch -qD old; git reflog expire --expire=now --all; git gc -q --prune=now", theirs: "git branch new old", want: "main=base new=old"},
		{name: "packed refs", base: "git branch x; git branch y; git branch z; git pack-refs --all", ours: "git branch -qD z; git tag o",
			theirs: "git branch -qD x; c b t; git branch -f y; git pack-refs --all", want: "main=t y=t o=base"},
		{name: "deleted and moved", base: "git branch x", ours: "git branch -qD x", theirs: "c b t; git branch -f x", kept: "refs/heads/from-f/x", want: "from-f/x=t main=t"},
		{name: "a ref and a directory", ours: "git branch x", theirs: "git branch x/y", kept: "refs/heads/from-f/x/y", want: "from-f/x/y=base main=base x=base"},
		{name: "a ref becomes a directory", base: "git branch x", ours: "git tag o", theirs: "git branch -qD x; git branch x/y", want: "main=base x/y=base o=base"},
		{name: "the name is taken", ours: "c a o; git branch from-f/main", theirs: "c a t", kept: "refs/heads/from-f-2/main", want: "from-f-2/main=t from-f/main=o main=o"},
		{name: "a second merge", base: "git branch from-f/main", ours: "c a o", theirs: "c a t", kept: "refs/heads/from-f/main", want: "from-f/main=t main=o"},
		{name: "after a merge in the other direction", crossed: true, base: "c a o", theirs: "git branch from-p/main; git reset -q --hard @^; c b t", kept: "refs/heads/from-f/main",
			want: "from-f/main=t from-p/main=o main=o"},
		{name: "and a third merge", crossed: true, base: "c a o; git branch from-p/main", theirs: "git reset -q --hard @^; c b t", kept: "refs/heads/from-f/main",
			want: "from-f/main=t from-p/main=o main=o"},
		{name: "and they prune our commit", crossed: true, base: "c a o", theirs: "git reset -q --hard @^; c b t; git reflog expire --expire=now --all; git gc -q --prune=now",
			kept: "refs/heads/from-f/main", want: "from-f/main=t main=o"},
		{name: "and they win a conflict", crossed: true, base: "c a o", ours: "git config s.k 1", theirs: "git reset -q --hard @^; c b t; git config s.k 2", theirsWins: true,
			conflict: "config", kept: "refs/heads/replaced/main", want: "main=t replaced/main=o"},
		{name: "and both had tagged", crossed: true, base: "c a o; git tag v1", theirs: "git tag -f v1 @^", kept: "refs/from-f/tags/v1", want: "from-f/tags/v1=base main=o v1=o"},
		{name: "and both had stashed", crossed: true, base: "echo o >a; git stash -qm o", theirs: "git stash drop -q; echo t >a; git stash -qm t", kept: "refs/from-f/stash/*",
			check: stashes, want: "On main: o On main: t On main: o"},
		{name: "and they had deleted what we moved", crossed: true, base: "git branch x; git branch y", theirs: "git branch -m x from-p/x; git branch -qD y",
			want: "from-p/x=base main=base x=base"},
		{name: "and they are on another branch", crossed: true, base: "git checkout -qb x; c b o", theirs: "git checkout -q main; c c t",
			check: tips + staged + "git branch --show-current", want: "main=t x=o x"},
		{name: "and a detached HEAD advances", crossed: true, base: "git checkout -q --detach", theirs: "c b t", check: "git log -1 --format=%s", want: "t"},
		{name: "and git merge", crossed: true, base: "c a o", theirs: "git branch from-p/main; c b t", want: "from-p/main=o main=t"},
		{name: "their own branch", ours: "c a o", theirs: "git checkout -qb x; c b t", check: tips + staged + "git branch --show-current", want: "main=o x=t main"},
		{name: "detached", ours: "c a o", theirs: "git checkout -q --detach; c b t", kept: "refs/from-f/HEAD", want: "from-f/HEAD=t main=o"},
		{name: "stashes", ours: "echo o >a; git stash -qm o", theirs: "echo 1 >a; git stash -qm t1; echo 2 >a; git stash -qm t2", kept: "refs/from-f/stash/* refs/from-f/stash/*",
			check: stashes, want: "On main: o On main: t1 On main: t2 On main: o"},
		{name: "their stashes", ours: "git tag o", theirs: "echo 1 >a; git stash -qm t1; echo 2 >a; git stash -qm t2", check: "git stash list --format=%s", want: "On main: t2 On main: t1"},
		{name: "we stage, they commit", base: "git update-index --index-version 4", ours: "echo o >o; git add o; echo >n; git add -N n", theirs: "c d/b t; git rm -q a; git commit -qm t",
			want: "main=t A o"},
		{name: "both commit, they stage", ours: "c a o", theirs: "c b t; echo s >s; git add s", kept: "refs/heads/from-f/main", want: "from-f/main=t main=o A b A s"},
		{name: "both stage a file", ours: "echo o >a; git add a", theirs: "echo t >a; git add a", check: "git show :a", want: "o"},
		{name: "we stage what they commit", ours: "echo o >a; git add a", theirs: "c a t", want: "main=t"},
		{name: "they stage what we commit", ours: "c a o", theirs: "echo t >a; git add a", want: "main=o"},
		{name: "both pull, they further", base: "git checkout -qb up; c a 2; c n 2; c a 3; git rm -q n; git commit -qm 4; git checkout -q main; git gc -q",
			ours: "git merge -q up~2; echo >s; git add s", theirs: "git merge -q up", want: "main=4 up=4 A s"},
		{name: "both pull, we further", base: "git checkout -qb up; c a 2; c a 3; git checkout -q main", ours: "git merge -q up", theirs: "git merge -q up~; echo >s; git add s",
			want: "main=3 up=3 A s"},
		{name: "no fast-forward over our reset", base: "c a 2", ours: "git reset -q --hard @^", theirs: "c b t", kept: "refs/heads/from-f/main", want: "from-f/main=t main=base"},
		{name: "commits that git add would miss", base: "c ignored base", ours: "c o o", kept: "refs/heads/from-f/main",
			theirs: "git rm -q --cached ignored; git update-index --add --cacheinfo 160000,$(git rev-parse @),sub; c ignored2 t; c b t", want: "from-f/main=t main=o D ignored A ignored2 A sub"},
		{name: "their sparse checkout", base: "c d/b base; c e/b base", theirs: "git sparse-checkout set d; c d/b t",
			check: tips + "git ls-files -t; git sparse-checkout list 2>/dev/null || :", want: "main=t H a H d/b H e/b"},
		{name: "they pull outside their sparse checkout", base: "c e/b base; git checkout -qb up; c e/b 2; git checkout -q main", theirs: "git sparse-checkout set d; git merge -q up",
			conflict: "sparse-checkout disable", kept: "refs/heads/from-f/main", want: "from-f/main=2 main=base up=2"},
		{name: "we refresh a sparse index", base: "c d/b base; c e/b base; git sparse-checkout set --sparse-index d", ours: "touch -d @1 a; git status", theirs: "c d/b t", want: "main=t"},
		{name: "a file and a directory", ours: "echo o >d; git add d", theirs: "c d/b t", conflict: "as a directory", kept: "refs/heads/from-f/main", want: "from-f/main=t main=base A d"},
		{name: "they are merging", ours: "c b o", theirs: "git checkout -qb x; c a x; git checkout -q main; c a t; git merge x || :", theirsWins: true,
			conflict: "MERGE_HEAD", kept: "refs/heads/replaced/main", want: "main=t replaced/main=o x=x U a"},
		{name: "we hold a lock", ours: "touch .git/HEAD.lock", theirs: "c a t", conflict: "locked: HEAD.lock", want: "main=base"},
		{name: "our lock is in nobody's way", ours: "touch .git/HEAD.lock", theirs: "echo t | git hash-object -w --stdin", want: "main=base"},
		{name: "they hold a lock", theirs: "c a t; touch .git/index.lock .git/refs/heads/main.lock", check: tips + "find .git -name '*.lock'", want: "main=t"},
		{name: "they hold a lock, and we commit", ours: "c a o", theirs: "git tag t; touch .git/index.lock", check: tips + "find .git -name '*.lock'", want: "main=o t=base"},
		{name: "they removed a lock", base: "touch .git/index.lock", theirs: "rm .git/index.lock", check: "find .git -name '*.lock'"},
		{name: "only they prune", base: "c a old; git rev-parse @ >id", theirs: "git reset -q --hard @^; git reflog expire --expire=now --all; git gc -q --prune=now",
			check: tips + "git cat-file -t $(cat id)", want: "main=base commit"},
		// The git of the tests need not have reftable, so the directory stands for that format.
		{name: "reftable after an update", crossed: true, base: "mkdir .git/reftable; c a o; git rev-parse @ >id", theirsWins: true, conflict: "reftable",
			theirs: "git reset -q --hard @^; c b t; git reflog expire --expire=now --all; git gc -q --prune=now", check: "git cat-file -t $(cat id)", want: "commit"},
		{name: "an unknown format", ours: "c a o", theirs: "git config core.repositoryformatversion 2", conflict: "repositoryformatversion=2", want: "main=o"},
		{name: "another object format", theirs: "rm -rf .git; git init -q --object-format=sha256", theirsWins: true, conflict: "refused: the object formats", want: "main=base"},
		{name: "restore", restore: true, ours: "c a o; git branch x", kept: "refs/heads/replaced/main refs/heads/replaced/x", want: "main=base replaced/main=o replaced/x=o"},
		{name: "restore under a lock", restore: true, ours: "c a o; touch .git/index.lock", conflict: "locked: index.lock", want: "main=o"},
		{name: "restore with reftable", restore: true, base: "mkdir .git/reftable", ours: "c a o", conflict: "refused: its format", want: "main=o"},
		{name: "they move our new checkout", base: "git branch x", ours: "git checkout -q x", theirs: "c a t; git branch -f x", conflict: "checked out",
			kept: "refs/heads/from-f/main refs/heads/from-f/x", want: "from-f/main=t from-f/x=t main=base x=base"},
		{name: "config", ours: "git config o.k 1; git config s.k 3", theirs: "git config s.k 3; git config t.k 2", check: "git config --get-regexp '^.[.]k'", want: "o.k 1 s.k 3 t.k 2"},
		{name: "one setting", ours: "git config s.k 1", theirs: "git config s.k 2", conflict: "config", check: "git config s.k", want: "1"},
		{name: "a remote", ours: "git tag o", theirs: "git remote add -f r ../base; git remote set-head r main", check: "git log --format=%s r", want: "base"},
		{name: "split index", base: "git update-index --split-index", ours: "echo >o; git add o", theirs: "c b t", want: "main=t A o"},
		{name: "split index with replaced and deleted entries", base: "seq 200 | xargs touch; git add .; git commit -qm base; git update-index --split-index",
			ours: "echo >7; git add 7; git rm -q 150; touch -d @1 9; git status", theirs: "c 99 t", want: "main=t D 150 M 7"},
		{name: "worktree", base: "git worktree add -q w; echo ../../../w/.git >.git/worktrees/w/gitdir; echo 'gitdir: ../.git/worktrees/w' >w/.git",
			ours: "c a o", theirs: "cd w; c b t", check: tips + "cd w; " + staged, want: "main=o w=t"},
		{name: "submodule", base: "git clone -q . ../lib; git submodule -q add ../lib x/lib; git commit -qm base", ours: "cd x/lib; c a o", theirs: "cd x/lib; c a t",
			kept: "refs/heads/from-f/main", check: "cd x/lib; git fsck; git log -1 --format=%s from-f/main", want: "t"},
		{name: "bare", base: "git config core.bare true; rm .git/index", ours: "git update-ref HEAD $(git commit-tree -m o -p @ @^{tree}); git gc -q",
			theirs: "git update-ref HEAD $(git commit-tree -m t -p @ @^{tree}); git gc -q", kept: "refs/heads/from-f/main",
			check: tips + "git rev-list --use-bitmap-index --count --all", want: "from-f/main=t main=o 3"},
	} {
		t.Run(c.name, func(t *testing.T) {
			root := t.TempDir()
			sh(t, root, "git init -q -b main "+c.init+" base; cd base; c a base; "+cmp.Or(c.base, ":")+"; cp -a . ../ours; cp -a . ../theirs")
			sh(t, root+"/ours", c.ours)
			sh(t, root+"/theirs", c.theirs)
			kept, conflict := mergeOnDisk(t, root, ".git", c.theirsWins, c.crossed, c.restore)
			if (conflict == "") != (c.conflict == "") || !strings.Contains(conflict, c.conflict) {
				t.Errorf("conflict %q, want %q", conflict, c.conflict)
			}
			if !slices.EqualFunc(kept, strings.Fields(c.kept), func(got, want string) bool { ok, _ := filepath.Match(want, got); return ok }) {
				t.Errorf("kept %q, want %q", kept, c.kept)
			}
			if got := sh(t, root+"/ours", "git fsck --strict --no-dangling; "+cmp.Or(c.check, tips+staged)); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

// A file that changes in the second of its entry, and keeps its size, must not look clean in a newer index.
func TestTakenIndexHidesNoChange(t *testing.T) {
	root := t.TempDir()
	sh(t, root, `git init -q base; cd base; git config core.checkStat minimal; git config core.trustctime false
		echo 1 >a; touch -d @1000 a; git add a; git commit -qm a; touch -d @1000 .git/index; cp -a . ../ours; cp -a . ../theirs
		cd ../theirs; c b t; cp b ../ours; cd ../ours; echo 2 >a; touch -d @1000 a`)
	mergeOnDisk(t, root, ".git", false, false, false)
	if got := sh(t, root+"/ours", "git status --short"); got != "M a" {
		t.Errorf("status %q", got)
	}
}

func TestReadsPackedObjects(t *testing.T) {
	need.Time(t)
	root := t.TempDir()
	sh(t, root, `git init -q; for i in $(seq 12); do seq ${i}0000 >large; git add large; c n "$(seq -s- 150)-$i"; done`)
	for _, offsets := range []string{"true", "false"} {
		listing := "git -c repack.useDeltaBaseOffset=" + offsets + " repack -qadf; git verify-pack -v .git/objects/pack/*.idx"
		if got := sh(t, root, listing+" | awk 'NF == 7 && $2 != \"tree\" { print $2 }' | sort -u"); got != "blob commit" {
			t.Fatalf("the deltas are of the types %q", got)
		}
		v := newVersion(diskDir(root+"/.git"), func(format string, names ...string) { t.Error(format, names) })
		for pair := range slices.Chunk(strings.Fields(sh(t, root, "git cat-file --batch-all-objects --batch-check='%(objectname) %(objecttype)'")), 2) {
			data := v.object(pair[0], 0)
			if name := objectName(pair[1], data, sha1.New()); name != pair[0] {
				t.Errorf("the %s %s was read as %d bytes with the name %s", pair[1], pair[0], len(data), name)
			}
		}
	}
}

// oneFile is a Dir in which every path is the same file.
type oneFile []byte

func (f oneFile) Stat(string) File                         { return File{Type: Regular, Size: uint64(len(f))} }
func (f oneFile) List(string) []string                     { return []string{"p.idx"} }
func (f oneFile) ReadAt(_ string, offset, n uint64) []byte { return f[offset : offset+n] }

func FuzzParsers(f *testing.F) {
	root := f.TempDir()
	sh(f, root, "git init -q; c a 1; c d/b 2; git gc -q; cd .git; cp index index2; git -C .. update-index --index-version 4; cp index index4; git -C .. update-index --split-index; git -C .. rm -q a; cp objects/pack/*.idx idx; cp objects/pack/*.pack pack")
	for _, name := range []string{"index", "index2", "index4", "packed-refs", "config", "idx", "pack"} {
		data, err := os.ReadFile(root + "/.git/" + name)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		if x := parseIndex(data, sha1.Size, func(string) []byte { return data }); x.link == nil && x.complete {
			treeName(x.entries, "", sha1.New())
			if !sameEntries(x, parseIndex(formatIndex(x.entries, sha1.New()), sha1.Size, func(string) []byte { return data })) {
				t.Error("the index changes when it is written")
			}
		}
		if refs, ok := parsePackedRefs(data); ok {
			if again, ok := parsePackedRefs(formatPackedRefs(refs)); !ok || len(again) != len(refs) {
				t.Error("the refs change when they are written")
			}
		}
		if merged, ok := mergeConfig("", string(data), ""); ok && strings.TrimSuffix(merged, "\n") != strings.TrimSuffix(string(data), "\n") {
			t.Error("a config that only we changed is not kept")
		}
		v := newVersion(oneFile(data), func(string, ...string) {})
		v.findInPack("", append(slices.Clone(data[:min(len(data), 1)]), make([]byte, 19)...))
		v.object(strings.Repeat("0", 40), 0)
		parseCommit(data)
		parseTree(data, sha1.Size)
		if len(v.unpack("", 12, sha1.Size, 0)) > 2*maxObject || len(applyDelta([]byte("base"), data)) > 2*maxObject {
			t.Error("an object exceeds the limit")
		}
	})
}
