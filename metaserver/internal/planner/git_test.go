package planner_test

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"os/exec"
	"path"
	"slices"
	"strings"
	"testing"

	"agentdrive/internal/testing/need"
	"agentdrive/internal/testing/testsize"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// Random edits, renames and deletions on both sides merge as in git, or conflict.
//
// Git has no directories. It sees a renamed one as a rename of each file, which conflicts
// with the other side's removal or rename of such a file. Only then may a merge be clean
// where git's is not, and it must still have every new line of the files that remain.
// Git also leaves a new subdirectory behind when its parent is renamed; here it goes along.
func TestMergeAgreesWithGit(t *testing.T) {
	need.Time(t)
	need.Programs(t, "git")
	repo := t.TempDir()
	git := func(stdin string, args ...string) (string, error) {
		cmd := exec.Command("git", append([]string{"-C", repo, "-c", "merge.directoryRenames=true"}, args...)...)
		cmd.Env, cmd.Stdin = []string{"GIT_CONFIG_NOSYSTEM=1"}, strings.NewReader(stdin)
		out, err := cmd.Output()
		return string(out), err
	}
	if _, err := git("", "init", "-q"); err != nil {
		t.Fatal(err)
	}
	var clean, cleanInGit int
	for seed := range uint64(testsize.Of(50, 2000)) {
		w := newMergeWorld(t)
		w.r = rand.New(rand.NewPCG(seed, 2))
		base := &editedTree{w: w, drive: w.drives["P"], files: map[string]string{}}
		for _, p := range []string{"/a", "/b", "/d/c", "/d/e", "/d/s/f", "/d/s/g", "/t/h", "/t/i"} {
			base.put(p, base.lines(20))
		}
		w.fork()
		ours, theirs := base.edited(w.drives["P"]), base.edited(w.drives["F"])
		if _, err := git(base.commit("base")+ours.commit("ours")+theirs.commit("theirs"), "fast-import", "--force", "--quiet"); err != nil {
			t.Fatal(err)
		}
		merged, gitErr := git("", "merge-tree", "--write-tree", "ours", "theirs")
		story := fmt.Sprintf("seed %d: parent %q, fork %q", seed, ours.log, theirs.log)
		if gitErr == nil {
			cleanInGit++
		}
		if !w.mergeInto("P", tree.MergeOptions{}).Applied {
			if !w.mergeInto("P", tree.MergeOptions{Prefer: pick(w.r, []meta.MergeSide{meta.MergeOurs, meta.MergeTheirs})}).Applied {
				t.Errorf("%s: a preferred side did not resolve the conflicts", story)
			}
			continue
		}
		movedDirs := append(ours.movedDirs, theirs.movedDirs...)
		got := &editedTree{files: map[string]string{}}
		files := w.read(w.drives["P"])
		for p, f := range files {
			if !f.IsDir() {
				got.files[p] = f.data
			}
		}
		if gitErr != nil {
			if len(movedDirs) == 0 || got.lacksLineOf(ours, theirs, base) || got.lacksLineOf(theirs, ours, base) {
				t.Errorf("%s: merged to %q; git: %s", story, got.paths(), merged)
			}
			continue
		}
		clean++
		_, err := git(got.commit("got"), "fast-import", "--force", "--quiet")
		w.must(err)
		diff, err := git("", "diff", "--name-status", "-M100%", strings.TrimSpace(merged), "got")
		w.must(err)
		for line := range strings.Lines(diff) {
			if !slices.ContainsFunc(movedDirs, func(dir string) bool { return strings.HasPrefix(line, "R100\t"+dir[1:]+"/") }) {
				t.Errorf("%s: the result differs from git's: %s", story, line)
			}
		}
	}
	if clean == 0 || clean < cleanInGit*8/10 {
		t.Errorf("%d clean merges; git has %d", clean, cleanInGit)
	}
}

// editedTree is a drive with a copy of its files. As in git, it has no empty directories.
type editedTree struct {
	w         *mergeWorld
	drive     *modelDrive
	files     map[string]string
	log       []string
	movedDirs []string
}

func (e *editedTree) paths() []string { return slices.Sorted(maps.Keys(e.files)) }

func (e *editedTree) lines(n int) (text string) {
	for range n {
		text += fmt.Sprintln(e.w.r.Uint64())
	}
	return text
}

func (e *editedTree) put(p, text string) {
	e.files[p] = text
	e.w.put(e.drive, p, text)
}

// edited changes a drive that has the files of e.
func (e *editedTree) edited(d *modelDrive) *editedTree {
	w, r := e.w, e.w.r
	e = &editedTree{w: w, drive: d, files: maps.Clone(e.files)}
	for range 1 + r.IntN(4) {
		p := pick(r, e.paths())
		dir, to := path.Dir(p), path.Join(path.Dir(pick(r, e.paths())), pick(r, []string{"", "", "new"}), fmt.Sprint("n", r.IntN(20)))
		_, err := w.space(d).ResolvePath(w.view(), to)
		switch n := r.IntN(10); {
		case n < 5 || err == nil:
			lines := slices.Collect(strings.Lines(e.files[p]))
			at := 1 + r.IntN(len(lines)-1)
			e.put(p, strings.Join(slices.Replace(lines, at, at+r.IntN(2), e.lines(r.IntN(3))), ""))
			e.log = append(e.log, fmt.Sprint("edit ", p, ":", at))
		case n == 5:
			e.put(to, e.lines(20))
			e.log = append(e.log, "add "+to)
		case n == 6:
			w.remove(d, p)
			delete(e.files, p)
			e.log = append(e.log, "rm "+p)
		case n == 7 && dir != "/" && !strings.HasPrefix(to, dir+"/"):
			p, dir, e.movedDirs = dir, path.Dir(dir), append(e.movedDirs, dir)
			fallthrough
		default:
			w.move(d, p, to)
			for _, name := range e.paths() {
				if name == p || strings.HasPrefix(name, p+"/") {
					e.files[to+name[len(p):]] = e.files[name]
					delete(e.files, name)
				}
			}
			e.log = append(e.log, "mv "+p+" "+to)
		}
		for dir != "/" && w.try(d, &meta.Rmdir{Parent: w.ino(d, path.Dir(dir)), Name: path.Base(dir)}) {
			dir = path.Dir(dir)
		}
	}
	return e
}

// commit returns the input of git fast-import for a branch.
func (e *editedTree) commit(branch string) string {
	var b bytes.Buffer
	fmt.Fprintf(&b, "reset refs/heads/%s\ncommit refs/heads/%[1]s\ncommitter t <t@example.org> 1 +0000\ndata 0\n", branch)
	if branch == "ours" || branch == "theirs" {
		b.WriteString("from refs/heads/base\ndeleteall\n")
	}
	for _, p := range e.paths() {
		fmt.Fprintf(&b, "M 644 inline %s\ndata %d\n%s\n", p[1:], len(e.files[p]), e.files[p])
	}
	return b.String()
}

func (e *editedTree) text() string { return strings.Join(slices.Collect(maps.Values(e.files)), "") }

// lacksLineOf reports whether e lacks a line of side that other has not removed, or has it twice.
func (e *editedTree) lacksLineOf(side, other, base *editedTree) bool {
	result, kept, old := e.text(), other.text(), base.text()
	for line := range strings.Lines(side.text()) {
		if (strings.Contains(kept, line) || !strings.Contains(old, line)) && strings.Count(result, line) != 1 {
			return true
		}
	}
	return false
}
