package gitrepo

import (
	"bytes"
	"compress/zlib"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-git/go-git/v5/plumbing"
	"github.com/go-git/go-git/v5/plumbing/format/idxfile"
)

const addSubmodule = `git init -q ../lib; (cd ../lib; echo l >l; commit lib); git submodule -q add ../lib lib; commit submodule`

// Git is the oracle: the tree is what `git add --all` stages, and the pack has what `git rev-list --objects` lists.
func TestExportMatchesGit(t *testing.T) {
	for name, c := range map[string]struct {
		home, fork string
		undo       string // takes back what the export leaves out
		leftOut    string
		extra      int // objects that home has but gets again
	}{
		"unchanged": {},
		"edits": {fork: `echo 1 >>a; commit one; echo 2 >new; git add new; echo 3 >>new; echo staged >s; git add s; rm d/b; chmod +x a; ln -s d link
			echo x >x.log; echo y >forced.log; git add -f forced.log; mkdir empty d.x d0; echo >d.x/f; echo 0 >d0/f; mkfifo pipe; : >zero; git add -N zero
			echo odd >"$(printf 'a\n\377 b')"; echo '!keep.log' >d/.gitignore; echo k >d/keep.log; echo private >>.git/info/exclude; echo p >private`},
		"types":     {fork: `rm -r a d/e; mkdir a; echo 1 >a/f; ln -s ../a d/e`},
		"moves":     {fork: `git mv d moved; commit move; mv a moved/e/a`},
		"same size": {fork: `cp -p d/b ../b; echo B >d/b; touch -r ../b d/b; cp -p d/e/c ../c; sed -i s/c/C/ d/e/c; touch -r ../c d/e/c; echo A >a`},
		"packed": {fork: `seq 400000 >big; commit big; for i in 1 2 3; do echo $i >>big; seq ${i}000 >mid; commit $i; done
			git gc -q; git -c repack.useDeltaBaseOffset=false repack -qadf; echo 4 >>big; commit loose; git repack -qd`},
		"detached":    {fork: `git checkout -q --detach; echo 1 >a; commit one`},
		"no commits":  {fork: `rm -rf .git; git init -q; git add a`, extra: 7},
		"old base":    {home: `for i in $(seq 70); do commit $i; done`, fork: `git checkout -qb side HEAD~5; echo 1 >s; commit side; git checkout -q main; git merge -q --no-ff side`},
		"shallow":     {home: `commit two; commit three`, fork: `rm -rf .git; git clone -q --depth=1 file://$PWD/../home ../s; mv ../s/.git .; echo 1 >a; commit one`},
		"alternates":  {fork: `rm -rf .git; git clone -q --shared ../home ../s; mv ../s/.git .; echo 1 >d/b; commit one; echo 2 >a`, extra: 1},
		"linked":      {fork: `mv ../fork ../main; git worktree add -q ../fork; cd ../fork; echo gitdir: ../main/.git/worktrees/fork >.git; echo 1 >a; commit one`},
		"index forms": {fork: `git update-index --index-version 4 --split-index; echo 1 >a; git add a; echo 2 >d/b`},
		"sparse":      {fork: `git sparse-checkout set --cone --sparse-index other; echo 1 >a`},
		"settings":    {fork: `git config core.filemode off; git config core.ignorecase true; chmod +x a; echo 1 >X.LOG`},
		"line ends": {
			home: `printf 'old\r\n' >old; commit crlf; printf '* text=auto\n*.bat eol=crlf\n*.raw -text\n*.c ident\n' >.gitattributes; commit attributes`,
			fork: `for f in old new x.bat x.raw; do printf "$f"'\r\n2\r\n' >$f; done; printf '\0\r\n' >nul; printf '1\r2\r\n' >cr; echo '$Id: 1 $' >x.c; printf 'a\r\n' >a`,
		},
		"autocrlf": {fork: `git config core.autocrlf input; printf '1\r\n' >a`},
		"conflict": {
			fork:    `git checkout -qb other; echo 1 >a; commit one; git checkout -q main; echo 2 >a; commit two; git merge other || true`,
			leftOut: `the ref "refs/heads/other"; the rest of an unfinished merge, rebase or cherry-pick; files may have conflict markers`,
		},
		"stash":         {fork: `echo 1 >a; git stash -q`, leftOut: `the ref "refs/stash"`},
		"nested":        {fork: `git init -q n; echo 1 >n/f; mkdir .GIT; echo >.GIT/f`, undo: `rm -rf n .GIT`, leftOut: `"/fork/.GIT", a name that git forbids; the nested repository "/fork/n"`},
		"no repository": {fork: `mkdir m n o o/.git; seq 1000 | tr -d '\n' >m/.git; echo .. >n/.git; echo 1 | tee m/f n/f o/f`},
		"skipped": {
			fork: `git update-index --assume-unchanged a; echo 12 >a`, leftOut: `any change of "/fork/a", which the index tells git to skip`,
		},
		"clean submodule":     {home: addSubmodule, fork: `echo 1 >a`},
		"edited submodule":    {home: addSubmodule, fork: `echo 1 >lib/l`, leftOut: `the changes in the submodule "/fork/lib"`},
		"committed submodule": {home: addSubmodule, fork: `(cd lib; commit two); commit one`, leftOut: `the changes in the submodule "/fork/lib"`},
		"lfs": {
			home: `echo '*.bin filter=lfs' >.gitattributes
				git config filter.lfs.clean 'echo version https://git-lfs.github.com/spec/v1; echo oid sha256:$(sha256sum)'; echo 1 >same.bin; echo 2 >edit.bin; commit lfs`,
			fork: `echo 3 >new.bin; commit one; touch same.bin; echo 4 >edit.bin`, undo: `echo 2 >edit.bin`,
			leftOut: `any uncommitted change of "/fork/edit.bin", which git converts ("filter=lfs"); the LFS object of "/fork/new.bin"`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t, c.home)
			had := f.sh("home", "git rev-list --objects --no-object-names --all")
			f.sh("fork", c.fork)
			got, err := f.export()
			if err != nil {
				t.Fatal(err)
			}
			f.sh("fork", c.undo+"\ngit add -A")
			if name == "same size" { // git compares only the seconds of the change time
				f.sh("fork", "git add --renormalize .")
			}
			head, tree := f.sh("fork", "git rev-parse -q --verify HEAD || true"), f.sh("fork", "git write-tree")
			if got.Head != head || got.Tree != tree {
				t.Errorf("got %+v, want the head %s and the tree %s\n%s", got, head, tree, f.sh("home", "git ls-tree -r "+got.Tree))
			}
			lacked := c.extra
			for id := range strings.FieldsSeq(f.sh("home", "git rev-list --objects --no-object-names "+got.Head+" "+got.Tree)) {
				if !strings.Contains(had, id) {
					lacked++
				}
			}
			if got.Objects != lacked {
				t.Errorf("sent %d objects, want %d", got.Objects, lacked)
			}
			if leftOut := strings.Join(got.LeftOut, "; "); leftOut != c.leftOut {
				t.Errorf("left out: %s\nwant: %s", leftOut, c.leftOut)
			}
		})
	}
}

func TestBadRepositories(t *testing.T) {
	const object = `.git/objects/$(git rev-parse HEAD | sed 's,..,&/,')`
	for script, want := range map[string]string{
		`rm -rf .git`: "no git repository",
		`rm -rf .git; git init -q --object-format=sha256`: "SHA-256",
		`echo nonsense >.git/HEAD`:                        "cannot read HEAD",
		`echo ref: HEAD >.git/HEAD`:                       "cannot read HEAD",
		`echo nonsense >.git/index`:                       "cannot read its index",
		`echo '[core' >.git/config`:                       "cannot read its configuration",
		`commit one; f=` + object + `; rm $f; echo x >$f`: "cannot read the object",
		`git gc -q; chmod +w .git/objects/pack/*; truncate -s 1100 .git/objects/pack/*.idx`:                                                        "cannot read the object",
		`git update-ref HEAD $(printf "40000 tree $(git write-tree)\t.git\n" | git mktree | xargs git commit-tree -p HEAD -m hooks)`:               "hasDotgit",
		`commit one; commit two; rm -rf ../s; git clone -q --depth=1 file://$PWD ../s; rm -rf .git; mv ../s/.git .; echo 1 >a; commit after-depth`: "did not receive expected object",
	} {
		f := newFixture(t, "")
		f.sh("fork", script)
		if _, err := f.export(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", script, err, want)
		}
	}
}

// The only object of the pack is a delta, and has itself as its base.
func TestCycleOfDeltas(t *testing.T) {
	f, id := newFixture(t, ""), plumbing.NewHash(strings.Repeat("1", 40))
	pack := bytes.NewBufferString("PACK\x00\x00\x00\x02\x00\x00\x00\x01\x70" + string(id[:]))
	_ = zlib.NewWriter(pack).Close()
	var entries idxfile.Writer
	_ = entries.OnHeader(1)
	entries.Add(id, 12, 0)
	_ = entries.OnFooter(id)
	index, _ := entries.Index()
	var encoded bytes.Buffer
	_, _ = idxfile.NewEncoder(&encoded).Encode(index)
	for name, data := range map[string][]byte{"objects/pack/p.pack": pack.Bytes(), "objects/pack/p.idx": encoded.Bytes(), "HEAD": fmt.Appendln(nil, id)} {
		if err := os.WriteFile(filepath.Join(f.fs.root, "fork/.git", name), data, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := f.export(); err == nil || !strings.Contains(err.Error(), "a cycle of deltas") {
		t.Errorf("got %v", err)
	}
}
