package forkpaths

import (
	"io/fs"
	"path"
	"slices"
	"testing"
	"testing/fstest"
)

type memory struct{ fs.FS }

func (m memory) Directories(dir string, limit int) (names []string) {
	entries, _ := fs.ReadDir(m, path.Join(".", dir))
	for _, e := range entries {
		if e.IsDir() && len(names) < limit {
			names = append(names, e.Name())
		}
	}
	return names
}

func (m memory) Text(name string) string {
	text, _ := fs.ReadFile(m, name[1:])
	return string(text)
}

func TestFind(t *testing.T) {
	files := fstest.MapFS{}
	for name, text := range map[string]string{
		".venv/bin/activate":           "    export VIRTUAL_ENV=$(cygpath /my/work/.venv)\nelse\n    export VIRTUAL_ENV=/my/work/.venv\n",
		"api/venv/bin/activate":        "VIRTUAL_ENV='/my/work/api/venv'\r\n",
		"env/bin/activate":             `VIRTUAL_ENV="/tmp/copied"`,
		"relocatable/bin/activate":     `VIRTUAL_ENV=''"$(dirname -- "$SCRIPT_PATH")"''`,
		"app/.git/worktrees/a/gitdir":  "/my/work/app/.trees/a/.git\n",
		"app/.trees/a/.git":            "gitdir: /my/work/app/.git/worktrees/a\n",
		".git/worktrees/local/gitdir":  "/home/me/local/.git\n",
		".git/worktrees/linked/gitdir": "../../../linked/.git\n",
		"linked/.git":                  "gitdir: ../.git/worktrees/linked\n",
	} {
		files[name] = &fstest.MapFile{Data: []byte(text)}
	}
	for mountDir, want := range map[string][]string{
		"/my/work":   {"/env from "},
		"/my/work-2": {"/.venv from /my/work", "/api/venv from /my/work", "/app/.trees/a from /my/work", "/env from "},
	} {
		var got []string
		for _, f := range Find(memory{files}, mountDir) {
			got = append(got, f.dir+" from "+f.madeAt)
		}
		if !slices.Equal(got, want) {
			t.Errorf("on %s: got %q, want %q", mountDir, got, want)
		}
	}
}
