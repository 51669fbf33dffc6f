package ignore

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"agentdrive/internal/testing/need"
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
		got := rules.Match("/"+name, false)
		for above := filepath.Dir("/" + name); above != "/"; above = filepath.Dir(above) {
			got = got || rules.Match(above, true)
		}
		if want := slices.Contains(strings.Fields(string(out)), name); got != want {
			t.Errorf("%s ignored: %v, by git: %v", name, got, want)
		}
	}
	if Valid("[a") || Valid("") || Valid("a\nb") || !Valid("*.o") {
		t.Error("Valid is wrong")
	}
}
