package planner_test

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// conversions has a file for each way in which a working file can differ from its blob. "write SED" makes
// the files from one text, in the form in which git would check them out.
const conversions = `
write() {
	touch ../before; until touch ../now; [ -n "$(find ../now -newer ../before)" ]; do :; done # as on a drive, ctimes must rise
	seq 9 | sed "$1" >plain
	for f in eol auto autocrlf; do sed 's/$/\r/' plain >$f; done
	cp plain filter; cp plain mode; chmod +x mode
	(echo '$Id$'; cat plain) >ident
	iconv -t UTF-16LE plain >encoding
	tr -d '\n' <plain >link
}
commit() { git add -A; git commit -qm change; }
init() {
	git init -q --template= -b main
	git config core.autocrlf true; git config core.symlinks false; git config core.fileMode false
	git config filter.f.clean 'tr 1-9 a-i'; git config filter.f.smudge 'tr a-i 1-9'
	printf '%s\n' '* -text' 'eol text eol=crlf' 'auto text=auto' 'autocrlf !text' 'ident ident' \
		'filter filter=f merge=union' 'encoding working-tree-encoding=UTF-16LE' >.gitattributes
	write ''; git update-index --add --cacheinfo 120000,$(git hash-object -w link),link; commit
	git checkout -qb upstream; write s/5/X/; commit; git checkout -q main; chmod +x mode
}
pull() { git merge -q --autostash upstream; }
`

// Both sides pull a commit that changes the line 5 of each file to X.
func TestSharedCommitWithConvertedFiles(t *testing.T) {
	const revert, opaque = "git revert --no-edit HEAD", "/encoding /filter /ident"
	const fixEndings = `echo "eol eol=lf" >>.gitattributes; sed -i "s/\r//" eol; commit`
	for _, c := range []struct{ name, base, ours, theirs, want, conflicts string }{
		{name: "theirs reverts", theirs: revert},
		{name: "ours reverts", ours: revert},
		{name: "an uncommitted revert", theirs: "write ''"},
		{name: "the base's index is stale", base: "touch -d @1 *", theirs: revert},
		{name: "all indexes are stale", base: "touch -d @1 *", ours: "touch -d @1 *", theirs: revert + "; touch -d @1 *", conflicts: "/encoding /filter"},
		{name: "both commit", ours: "write 's/5/X/;s/8/Y/'; commit", theirs: revert, want: "s/8/Y/", conflicts: opaque + " /link"},
		{name: "an edit keeps the size and time", theirs: "cp -p filter .git/time; write s/5/Y/; touch -r .git/time filter", want: "s/5/Y/"},
		{name: "theirs fixes line endings", theirs: fixEndings, want: "s/5/X/", conflicts: "/eol"},
		{name: "ours edits what theirs fixes", ours: "sed -i s/8/Y/ eol", theirs: fixEndings, want: "s/5/X/", conflicts: "/eol"},
		{name: "the base has edits", base: "write s/8/Y/; git checkout -q link encoding filter ident", theirs: "write s/8/Y/", want: "s/8/Y/"},
	} {
		t.Run(c.name, func(t *testing.T) {
			w, dir := newMergeWorld(t), t.TempDir()
			runGit(t, dir, "mkdir want P; cd want; write '"+c.want+"'; cd ../P; init; "+c.base)
			w.upload("P", dir)
			w.fork()
			runGit(t, dir, "cp -a P F; (cd P; pull; "+c.ours+"); cd F; pull; "+c.theirs)
			w.upload("P", dir)
			w.upload("F", dir)
			var conflicts []string
			for _, conflict := range w.mergeInto("P", tree.MergeOptions{Prefer: meta.MergeOurs}).Conflicts {
				conflicts = append(conflicts, string(conflict.Path))
			}
			if got := strings.Join(conflicts, " "); got != c.conflicts {
				t.Errorf("conflicts %q, want %q", got, c.conflicts)
			}
			afterID := func(text string) string { return text[strings.LastIndex(text, "$")+1:] }
			merged := w.read(w.drives["P"])
			for p := range strings.FieldsSeq("/plain /eol /auto /autocrlf /mode /link " + opaque) {
				want, err := os.ReadFile(dir + "/want" + p)
				w.must(err)
				if got := merged[p].data; !strings.Contains(c.conflicts, p) && afterID(got) != afterID(string(want)) {
					t.Errorf("%s is %q, want %q", p, got, want)
				}
			}
		})
	}
}

func TestSharedCommitInLinkedCheckout(t *testing.T) {
	for name, add := range map[string]string{
		"submodule": "git -c protocol.file.allow=always submodule -q add $PWD/../up sub; commit",
		"worktree":  "git worktree add -q sub",
	} {
		t.Run(name, func(t *testing.T) {
			w, dir := newMergeWorld(t), t.TempDir()
			runGit(t, dir, "git init -q --template= up; (cd up; echo good >f; commit); git clone -q --template= up P; cd P; "+add)
			w.upload("P", dir)
			w.fork()
			runGit(t, dir, "(cd up; echo bad >f; commit); git -C P/sub pull -q $PWD/up")
			w.upload("P", dir)
			runGit(t, dir, "git -C P/sub revert --no-edit HEAD; mv P F") // the fork has its parent's mount point
			w.upload("F", dir)
			reply := w.mergeInto("P", tree.MergeOptions{})
			if w.contents("P")["/sub/f"] != "good\n" {
				t.Errorf("the revert is missing: %+v", reply)
			}
		})
	}
}

func runGit(t *testing.T, dir, script string) {
	t.Helper()
	need.Programs(t, "git")
	cmd := exec.Command("sh", "-ec", conversions+script)
	cmd.Dir = dir
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "GIT_CONFIG_NOSYSTEM=1", "GIT_AUTHOR_NAME=t", "GIT_COMMITTER_NAME=t", "EMAIL=t@example.org"}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

// upload copies the files of dir/drive to that drive, with the modes and times that git has seen.
func (w *mergeWorld) upload(drive, dir string) {
	d, top := w.drives[drive], filepath.Join(dir, drive)
	w.must(filepath.WalkDir(top, func(local string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		var st unix.Stat_t
		w.must(unix.Stat(local, &st))
		data, err := os.ReadFile(local)
		if err != nil || len(data) == 0 {
			return err
		}
		p := strings.TrimPrefix(local, top)
		w.put(d, p, string(data))
		tx := w.db.Begin()
		defer tx.Commit()
		_, err = w.space(d).Apply(tx, tree.Stamp{Index: w.index, Now: st.Ctim.Nano(), Version: meta.MaxClusterVersion},
			&meta.SetAttr{Ino: w.ino(d, p), Set: meta.SetMode | meta.SetMtime, Mode: st.Mode & 0o777, Mtime: st.Mtim.Nano()})
		return err
	}))
}
