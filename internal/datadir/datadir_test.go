package datadir

import (
	"errors"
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
	const own = "cache/a cluster.csv images/cat.jpg settings.json volumes/a"
	for _, c := range []struct{ before, after, want string }{
		{"", ofUp + " train.csv", "train.csv"},
		{own, ofUp, own},
		{"cluster.key", ofUp, ""},
		{ofUp + " train.csv", "", "train.csv"},
		{ofUp + " .gitignore a.o a.c", "", ".gitignore a.c"},
		{"cluster.key identity.json seg-1", "", ""},
	} {
		dir := directory(t, c.before)
		git := func(args ...string) string {
			out, err := exec.Command("git", append([]string{"-C", dir}, args...)...).Output()
			if err != nil {
				t.Fatal(err)
			}
			return strings.Join(strings.Fields(string(out)), " ")
		}
		git("init", "-q")
		if notice, err := HideFromGit(dir); notice == "" || err != nil {
			t.Errorf("%s: no notice; %v", c.before, err)
		}
		for name := range strings.FieldsSeq(c.after) {
			if err := errors.Join(os.MkdirAll(path.Dir(dir+"/"+name), 0o700), os.WriteFile(dir+"/"+name, nil, 0o600)); err != nil {
				t.Fatal(err)
			}
		}
		if notice, err := HideFromGit(dir); notice != "" || err != nil {
			t.Errorf("%s: the second call returns %q, %v", c.before, notice, err)
		}
		if got := git("ls-files", "--others", "--exclude-per-directory=.gitignore"); got != c.want {
			t.Errorf("%s: git takes %q, want %q", c.before, got, c.want)
		}
	}
}

func TestContains(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, dir := range []string{"mounter", "mounts", "run", "logs", "controlplane"} {
		if err := os.MkdirAll("data/"+dir, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Symlink("data/controlplane", "link"); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]bool{
		"data": true, "data/cluster.key": true, "data/controlplane/new/key": true, "link/key": true, "link/../logs": true,
		".": false, "logs": false, "data/train.csv": false, "data/mine/logs": false, "link/../train.csv": false,
	} {
		if got := Contains(name); got != want {
			t.Errorf("Contains(%q) is %v", name, got)
		}
	}
}
