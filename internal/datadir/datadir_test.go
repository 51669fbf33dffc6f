package datadir

import (
	"os"
	"os/exec"
	"path"
	"strings"
	"testing"
	"testing/fstest"

	"agentdrive/internal/testing/need"
)

const ofUp = "cluster.json cluster.key metaserver-1/FORMAT controlplane/key logs/up.log"

func directory(t *testing.T, names string) string {
	dir, files := t.TempDir(), fstest.MapFS{}
	for name := range strings.FieldsSeq(names) {
		files[path.Clean(name)] = &fstest.MapFile{Data: []byte("*.o")}
	}
	if err := os.CopyFS(dir, files); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestIs(t *testing.T) {
	for names, want := range map[string]bool{
		ofUp: true, "cluster.key identity.json": true, "mounter/a mounts/a run/a logs/a": true,
		"cluster.json cluster.key": false, "run/a logs/a mounts/a": false, "": false,
	} {
		if Is(directory(t, names)) != want {
			t.Errorf("%q: want %v", names, want)
		}
	}
}

func TestHideFromGit(t *testing.T) {
	need.Programs(t, "git")
	for _, c := range []struct{ dir, names, want string }{
		{"data", ofUp, ""},
		{"data", "cluster.key identity.json seg-1", ""},
		{"data", ofUp + " train.csv", "data/train.csv"},
		{"data", ofUp + " .gitignore a.o a.c", "data/.gitignore data/a.c"},
		{".", ofUp + " main.go", "main.go"},
	} {
		top := directory(t, c.dir+"/"+strings.ReplaceAll(c.names, " ", " "+c.dir+"/"))
		var texts [2][]byte
		for i := range texts {
			if err := HideFromGit(top + "/" + c.dir); err != nil {
				t.Fatal(err)
			}
			texts[i], _ = os.ReadFile(top + "/" + c.dir + "/.gitignore")
		}
		git := exec.Command("sh", "-c", "git init -q && git ls-files --others --exclude-per-directory=.gitignore")
		git.Dir = top
		out, err := git.Output()
		if got := strings.Join(strings.Fields(string(out)), " "); err != nil || got != c.want || string(texts[0]) != string(texts[1]) {
			t.Errorf("%s: git takes %q, want %q; %v; .gitignore: %q", c.names, got, c.want, err, texts)
		}
	}
}
