package textmerge

import (
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"agentdrive/internal/testing/testsize"
)

// A clean result is the one of git, and most of git's clean results are found. Among repeated lines, git may
// not recognize an edit that both sides have made. Then it must agree once that edit is in the base.
func TestAgreesWithGit(t *testing.T) {
	dir := t.TempDir()
	var ours, gits int
	for seed := range uint64(testsize.Of(300, 5000)) {
		r := rand.New(rand.NewPCG(seed, 0))
		line := func() string { // like source code, in which a third of the lines repeat
			return []string{"}\n", "\n", fmt.Sprintln(r.Int()), fmt.Sprintln(r.Int()), fmt.Sprintln(r.Int()), fmt.Sprintln(r.Int())}[r.IntN(6)]
		}
		edit := func(lines []string, edits int) []string {
			lines = slices.Clone(lines)
			for range edits {
				at := r.IntN(len(lines) + 1)
				lines = slices.Replace(lines, at, min(at+r.IntN(3), len(lines)), []string{line(), line()}[:r.IntN(3)]...)
			}
			return lines
		}
		var base []string
		for range r.IntN(60) {
			base = append(base, line())
		}
		both := edit(base, r.IntN(2))
		var texts [4][]byte
		for i, lines := range [][]string{edit(both, r.IntN(3)), base, edit(both, r.IntN(3)), both} {
			texts[i] = []byte(strings.Join(lines, ""))
			if seed%7 == 0 {
				texts[i] = []byte(strings.TrimSuffix(string(texts[i]), "\n"))
			}
			if err := os.WriteFile(filepath.Join(dir, fmt.Sprint(i)), texts[i], 0o600); err != nil {
				t.Fatal(err)
			}
		}
		want, err := gitMerge(t, dir, "1")
		if err == nil {
			gits++
		}
		if got, clean := Merge(texts[1], texts[0], texts[2], "a", "b"); clean {
			ours++
			if err != nil {
				want, err = gitMerge(t, dir, "3")
			}
			if err != nil || string(got) != string(want) {
				t.Errorf("seed %d: %q gave %q; git: %q, %v", seed, texts, got, want, err)
			}
		}
	}
	if ours < gits*9/10 {
		t.Errorf("%d clean merges; git has %d", ours, gits)
	}
}

// gitMerge merges the files 0 and 2. An error is a conflict.
func gitMerge(t *testing.T, dir, base string) ([]byte, error) {
	git := exec.Command("git", "merge-file", "-p", "0", base, "2")
	git.Dir = dir
	merged, err := git.Output()
	if git.ProcessState == nil {
		t.Fatal(err)
	}
	return merged, err
}

func TestManyChanges(t *testing.T) {
	var base, ours, theirs, want strings.Builder
	for i := range 2000 {
		const entry = "name %d\nversion %d\n{\n}\nlicense %d\n"
		fmt.Fprintf(&base, entry, i, 0, i)
		fmt.Fprintf(&ours, entry, i, i%2, i)
		fmt.Fprintf(&theirs, entry, i, 0, -i)
		fmt.Fprintf(&want, entry, i, i%2, -i)
	}
	if got, clean := Merge([]byte(base.String()), []byte(ours.String()), []byte(theirs.String()), "", ""); !clean || string(got) != want.String() {
		t.Errorf("clean: %v; %d bytes, want %d", clean, len(got), want.Len())
	}
}

func TestMarkers(t *testing.T) {
	got, clean := Merge([]byte("a\nb"), []byte("a\nboth\nx"), []byte("a\nboth\ny"), "one", "two")
	if want := "a\nboth\n<<<<<<< one\nx\n=======\ny\n>>>>>>> two\n"; clean || string(got) != want {
		t.Errorf("%q, %v; want %q", got, clean, want)
	}
}

func TestRevert(t *testing.T) {
	lines := func(s string) []byte { return []byte(strings.Join(strings.Split(s+" ", ""), "\n"))[:2*len(s)] }
	for _, tt := range [][4]string{ // base, earlier, later, and the result or "!"
		{"x", "123", "xy", "123y"}, {"1a", "1", "1ab", "1b"}, {"", "12", "3", "123"}, {"1a3", "123", "0a3", "023"}, {"a", "1", "0a", "01"},
		{"1a3", "123", "1b3", "!"}, {"13", "123", "1b3", "!"}, {"ab", "", "a1b", "!"},
	} {
		if got, clean := Revert(lines(tt[0]), lines(tt[1]), lines(tt[2])); clean != (tt[3] != "!") || clean && string(got) != string(lines(tt[3])) {
			t.Errorf("%q: got %q, %v", tt, got, clean)
		}
	}
}
