package textmerge

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"agentdrive/internal/testing/need"
	"agentdrive/internal/testing/testsize"
)

// randomTexts returns a base and two edited versions.
func randomTexts(seed uint64) (texts [3][]byte) {
	r := rand.New(rand.NewPCG(seed, 0))
	line := func() string { // like source code, in which a third of the lines repeat
		return []string{"}\n", "\n", fmt.Sprintln(r.IntN(10)), fmt.Sprintln(r.Int()), fmt.Sprintln(r.Int()), fmt.Sprintln(r.Int())}[r.IntN(3+int(seed%4))]
	}
	edit := func(lines []string, edits int) []string {
		lines = slices.Clone(lines)
		for range edits {
			at := r.IntN(len(lines) + 1)
			lines = slices.Replace(lines, at, min(at+r.IntN(3), len(lines)), []string{line(), line(), line()}[:r.IntN(4)]...)
		}
		return lines
	}
	var base []string
	for range r.IntN(60) {
		base = append(base, line())
	}
	both := edit(base, r.IntN(2))
	for i, lines := range [][]string{base, edit(both, r.IntN(5)), edit(both, r.IntN(5))} {
		texts[i] = []byte(strings.Join(lines, ""))
		if seed%7 == 0 {
			texts[i] = bytes.TrimSuffix(texts[i], []byte("\n"))
		}
	}
	return texts
}

// Every result is that of git merge, byte for byte. Each seed is a file of one repository.
func TestAgreesWithGit(t *testing.T) {
	need.Programs(t, "git")
	dir, seeds := t.TempDir(), uint64(testsize.Of(1000, 20000))
	var commits bytes.Buffer
	for i, branch := range []string{"base", "ours", "theirs"} {
		fmt.Fprintf(&commits, "commit refs/heads/%s\ncommitter t <t@example.org> 1 +0000\ndata 0\n%s", branch, strings.Repeat("from refs/heads/base\n", min(i, 1)))
		for seed := range seeds {
			text := randomTexts(seed)[i]
			fmt.Fprintf(&commits, "M 644 inline %d\ndata %d\n%s\n", seed, len(text), text)
		}
	}
	run := func(script string) {
		cmd := exec.Command("sh", "-ec", script)
		cmd.Dir, cmd.Stdin, cmd.Env = dir, &commits, []string{"PATH=" + os.Getenv("PATH"), "GIT_CONFIG_NOSYSTEM=1"}
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", script, err, out)
		}
	}
	run("git init -qb ours; git config user.name t; git config user.email t@example.org; git fast-import --quiet; mkdir -p .git/info")
	for script, text := range map[string]func(Result) []byte{
		"! git merge theirs":                     func(r Result) []byte { return r.WithMarkers("HEAD", "theirs") },
		"git merge --no-commit -X ours theirs":   Result.Ours,
		"git merge --no-commit -X theirs theirs": Result.Theirs,
		"echo '* merge=union' >.git/info/attributes; git merge --no-commit theirs; rm .git/info/attributes": Result.Union,
	} {
		run("git reset -q --hard; " + script)
		for seed := range seeds {
			texts := randomTexts(seed)
			want, err := os.ReadFile(filepath.Join(dir, fmt.Sprint(seed)))
			if got := text(Merge(texts[0], texts[1], texts[2])); err != nil || !bytes.Equal(got, want) {
				t.Fatalf("%s, seed %d: %q gave\n%q; git:\n%q, %v", script, seed, texts, got, want, err)
			}
		}
	}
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
	if r := Merge([]byte(base.String()), []byte(ours.String()), []byte(theirs.String())); !r.IsClean() || string(r.Ours()) != want.String() {
		t.Errorf("clean: %v; %d bytes, want %d", r.IsClean(), len(r.Ours()), want.Len())
	}
}

func TestTextWithoutRareLines(t *testing.T) {
	part := strings.Repeat("0\n1\n", 100)
	r := Merge([]byte(part+part+part), []byte(part+"a\n"+part+part), []byte(part+part+"b\n"+part))
	if want := part + "a\n" + part + "b\n" + part; !r.IsClean() || string(r.Ours()) != want {
		t.Errorf("got %q", r.WithMarkers("ours", "theirs"))
	}
}

func TestRevertBeforeAppended(t *testing.T) {
	lines := func(s string) []byte { return []byte(strings.Join(strings.Split(s+" ", ""), "\n"))[:2*len(s)] }
	for _, tt := range [][4]string{ // base, earlier, later, and the result or "!"
		{"x", "123", "xy", "123y"}, {"1a", "1", "1ab", "1b"}, {"", "12", "3", "123"}, {"12a", "12", "02ab", "02b"}, {"xx", "x", "xxx", "xx"},
		{"1a3", "123", "1b3", "!"}, {"13", "123", "1b3", "!"}, {"ab", "", "a1b", "!"}, {"1a3", "123", "0a3", "!"}, {"1a", "1", "1a\t", "!"}, {"1a", "1", "0ab", "!"},
	} {
		if got, clean := RevertBeforeAppended(lines(tt[0]), lines(tt[1]), lines(tt[2])); clean != (tt[3] != "!") || clean && string(got) != string(lines(tt[3])) {
			t.Errorf("%q: got %q, %v", tt, got, clean)
		}
	}
}
