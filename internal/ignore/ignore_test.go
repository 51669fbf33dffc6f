package ignore

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"agentdrive/internal/testing/need"
	"agentdrive/internal/testing/testsize"
)

func TestAgreesWithGit(t *testing.T) {
	need.Programs(t, "git")
	const top = "# c\n*.o\n!keep.o\n/root\nbuild/\ndoc/*.html\nall/**\n!all/kept\na/**/z\n{x,y}\n\\#n\nspace  \n[0-9]?\n"
	const inner = "!b.o\r\n/here\n"
	files := strings.Fields(`a.o keep.o sub/a.o sub/b.o b.o root sub/root build/f sub/build doc/i.html doc/s/i.html sub/doc/i.html
		all/f all/kept a/z a/b/c/z x {x,y} #n space 1a 1ab here sub/here sub/s/here`)
	dir := t.TempDir()
	for _, name := range append(files, ".gitignore", "sub/.gitignore") {
		text := map[string]string{".gitignore": top, "sub/.gitignore": inner}[name]
		if err := os.MkdirAll(filepath.Dir(dir+"/"+name), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(dir+"/"+name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	git := exec.Command("sh", "-c", "git init -q && git ls-files --others --ignored --exclude-per-directory=.gitignore")
	git.Dir = dir
	out, err := git.Output()
	if err != nil {
		t.Fatal(err)
	}
	rules := Rules{}.With("", top).With("/sub", inner)
	for _, name := range files {
		got := ignores(rules, "/"+name)
		if want := slices.Contains(strings.Fields(string(out)), name); got != want {
			t.Errorf("%s ignored: %v, by git: %v", name, got, want)
		}
	}
}

func TestValid(t *testing.T) {
	if Valid("[a") || Valid("[[:number:]]") || Valid(`a\`) || Valid("") || Valid("a\nb") || !Valid("*.o") {
		t.Error("Valid is wrong")
	}
}

func ignores(rules Rules, file string) bool {
	ignored := rules.Match(file, false)
	for above := filepath.Dir(file); above != "/"; above = filepath.Dir(above) {
		ignored = ignored || rules.Match(above, true)
	}
	return ignored
}

var (
	nameParts  = strings.Split("a,a,a,b,b,Z,1,é,.x,-,],[,!,^,:, ,\t,\v,\r,\\,*,?,#,{,\xff", ",")
	wildcards  = strings.Split(`*,*,*,**,**,***,?,?,/,/,/,**/,/**,/**/,\,\/,\ ,{a}`, ",")
	classParts = slices.Concat(nameParts, strings.Split(`-,-,a-z,z-a,+-9,\],\-,/,[:,:],[::],[:nope:],[:alnum:],[:alpha:],[:blank:],[:cntrl:],`+
		`[:digit:],[:graph:],[:lower:],[:print:],[:punct:],[:space:],[:upper:],[:xdigit:]`, ","))
	// Against its manual, git before 2.52 lets "a**/b" match across slashes.
	differsByVersion = regexp.MustCompile(`^[^*?[\\]*[^*?[\\/]\*\*+(\\?/|\s*$)`)
)

func join(r *rand.Rand, parts []string, most int) (text string) {
	for range 1 + r.IntN(most) {
		text += parts[r.IntN(len(parts))]
	}
	return text
}

func randomPattern(r *rand.Rand) (pattern string) {
	for range 1 + r.IntN(4) {
		switch r.IntN(5) {
		case 0:
			pattern += "[" + join(r, []string{"", "", "!", "^"}, 1) + join(r, classParts, 3) + "]"
		case 1, 2:
			pattern += join(r, wildcards, 1)
		default:
			pattern += join(r, nameParts, 1)
		}
	}
	if differsByVersion.MatchString(pattern) {
		return randomPattern(r)
	}
	return pattern
}

// Each directory has a generated .gitignore, and one git process judges the paths in all of them.
func TestGeneratedPatternsAgreeWithGit(t *testing.T) {
	need.Programs(t, "git")
	r, root := rand.New(rand.NewPCG(1, 2)), t.TempDir()
	texts, files := map[string]string{}, []string{}
	for i := range testsize.Of(500, 20_000) {
		dir, text := fmt.Sprint(i), randomPattern(r)
		if i%4 == 0 {
			text += join(r, []string{"\n", "\r\n", "  \n"}, 1) + "!" + strings.TrimLeft(randomPattern(r), "!") + "\n"
		}
		texts[dir] = text
		if err := errors.Join(os.Mkdir(root+"/"+dir, 0o700), os.WriteFile(root+"/"+dir+"/.gitignore", []byte(text), 0o600)); err != nil {
			t.Fatal(err)
		}
		for _, name := range nameParts {
			files = append(files, dir+"/"+name, dir+"/"+join(r, nameParts, 3), dir+"/"+name+"/"+join(r, nameParts, 2), dir+"/a/"+join(r, nameParts, 2)+"/"+name)
		}
	}
	git := exec.Command("sh", "-c", "git init -q && git -c core.excludesFile=/dev/null check-ignore --no-index --stdin -z")
	git.Dir, git.Stdin = root, strings.NewReader(strings.Join(files, "\x00"))
	git.Env = append(os.Environ(), "GIT_FLUSH=0")
	out, err := git.Output()
	if err != nil {
		t.Fatal(err)
	}
	byGit := map[string]bool{}
	for file := range strings.SplitSeq(string(out), "\x00") {
		byGit[file] = true
	}
	for _, file := range files {
		dir, name, _ := strings.Cut(file, "/")
		if got := ignores(Rules{}.With("/"+dir, texts[dir]), "/"+file); got != byGit[file] {
			t.Fatalf("%q ignores %q: %v, in git: %v", texts[dir], name, got, byGit[file])
		}
	}
	if len(byGit) < len(files)/50 {
		t.Errorf("only %d of %d paths are ignored", len(byGit), len(files))
	}
}

// Where the versions of git differ, a path that either version ignores is ignored.
func TestStarsAfterLiteralStart(t *testing.T) {
	for _, c := range []struct {
		text, file string
		want       bool
	}{
		{"foo**/ab", "/foo/bar/ab", true}, {"foo**/ab", "/fooab", true}, {"foo**/ab", "/food/ab", true},
		{"f?o**/ab", "/foo/bar/ab", false}, {"ab\n!foo**/ab", "/foo/bar/ab", true}, {"ab\n!foo**/ab", "/food/ab", false},
	} {
		if ignores(Rules{}.With("", c.text), c.file) != c.want {
			t.Errorf("%q ignores %s: want %v", c.text, c.file, c.want)
		}
	}
}

// A matcher that backtracks would not end.
func TestManyStars(t *testing.T) {
	if (Rules{}).With("", strings.Repeat("**/*a*/", 40)+"b").Match(strings.Repeat("/aaaa", 200), false) {
		t.Error("matches")
	}
}
