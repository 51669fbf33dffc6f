package builder

import (
	"archive/zip"
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/fstest"
)

func TestDetect(t *testing.T) {
	for _, c := range []struct{ file, text, want string }{
		{"Dockerfile", "\ufeffFROM a\r\n", "^FROM a\n"},
		{"requirements.txt", "flask==3", `py-app.*pip.*COPY \. \.`},
		{"requirements.txt", "-r base.txt", `COPY \. \..*pip`},
		{"pyproject.toml", "[project]\ndependencies = ['a']\n[build-system]\nrequires = []", `"a"].*COPY \. \..*"\."]`},
		{"package.json", `{"scripts": {"build": "x", "start": "y"}}`, `npm install.*COPY \. \..*build.*"start"`},
		{"package.json", `{"scripts": {"postinstall": "x"}}`, `COPY \. \..*npm install`},
		{"package.json", `{`, "package.json: unexpected end"},
		{"blaxel.toml", "[entrypoint]\nprod = './run'", "base-image"},
		{"Dockerfile", strings.Repeat("#", maxConfigFile+1), "larger than 1 MiB"},
	} {
		p, err := readProject(fstest.MapFS{c.file: {Data: []byte(c.text)}})
		got := fmt.Sprint(err)
		if err == nil {
			got = p.dockerfile
		}
		if !regexp.MustCompile("(?s)" + c.want).MatchString(got) {
			t.Errorf("%s: got %q, want %s", c.file, got, c.want)
		}
	}
}

func TestDetectTools(t *testing.T) {
	const dependent = "project.dependencies = ['a']\n"
	for want, files := range map[string]map[string]string{
		`COPY pyproject.toml uv.lock.*install_uv.*COPY \. \.$`: {"pyproject.toml": dependent, "uv.lock": "", "requirements.txt": "a"},
		`"-r","requirements.txt"`:                              {"pyproject.toml": "", "uv.lock": "", "requirements.txt": "a"},
		`COPY \. \..*"install_uv"`:                             {"pyproject.toml": dependent + "tool.uv.sources.a = {path = 'a'}", "uv.lock": ""},
		`"uv==0.9.1".*install_uv_project`:                      {"pyproject.toml": "tool.uv = {package = true, required-version = '0.9.1'}", "uv.lock": ""},
		`"\^3.9".*install_poetry`:                              {"pyproject.toml": "tool.poetry.dependencies = {python = '^3.9', a = {}}", "poetry.lock": ""},
		`"use_python",">=3","3.12"]`:                           {"pyproject.toml": "project.requires-python = '>=3'", ".python-version": "# a\r\ncpython-3.12 \r\n3.9"},
		`"use_node",">=20".*CMD \["npm","run","prod"`:          {"package.json": `{"engines": {"node": ">=20"}, "scripts": {"start": "a", "prod": "b"}}`},
		`"pnpm@8"`:                      {"package.json": `{"engines": []}`, "pnpm-lock.yaml": "lockfileVersion: '6.0'" + strings.Repeat("\n", maxConfigFile)},
		`"pnpm@9.1.0"`:                  {"package.json": `{"packageManager": "pnpm@9.1.0+sha1.a"}`, "pnpm-lock.yaml": "", "package-lock.json": ""},
		`npm ci`:                        {"package.json": `{"packageManager": "yarn@1.22.22"}`, "package-lock.json": ""},
		`COPY \. \..*install_pnpm`:      {"package.json": "{}", "pnpm-lock.yaml": "", "pnpm-workspace.yaml": "packages: [a]"},
		`install_yarn_classic`:          {"package.json": "{}", "yarn.lock": "# yarn lockfile v1"},
		`cli-dist@4`:                    {"package.json": "{}", "yarn.lock": "__metadata:"},
		`bun.lockb.*"bun","run","a.ts"`: {"package.json": `{"main": "a.ts"}`, "bun.lockb": ""},
		`use npm, pnpm, yarn or bun`:    {"package.json": `{"packageManager": "deno@2"}`},
	} {
		root := fstest.MapFS{}
		for name, text := range files {
			root[name] = &fstest.MapFile{Data: []byte(text)}
		}
		got, err := generateDockerfile(&sourceFiles{root: root}, false)
		if err != nil {
			got = err.Error()
		}
		if !regexp.MustCompile("(?s)" + want).MatchString(got) {
			t.Errorf("got %q, want %s", got, want)
		}
	}
}

func TestInvalidSettings(t *testing.T) {
	for text, want := range map[string]string{
		`{"pip_indx": "x"}`: "pip_index", `{"go_proxy": "mirror"}`: "URL", `{"allow": ["mirror"]}`: "IP:PORT",
		`{"memory": "4"}`: "at least", `{"ca_file": "builds.json"}`: "no PEM", `{"concurrency": 0}`: "from 1",
	} {
		dir := t.TempDir()
		os.WriteFile(filepath.Join(dir, "builds.json"), []byte(text), 0o600)
		if _, err := LoadSettings(dir); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %v", text, err)
		}
	}
}

func TestBuildLeavesOutDataDirectories(t *testing.T) {
	var source, log bytes.Buffer
	z := zip.NewWriter(&source)
	files := fstest.MapFS{"Dockerfile": {Data: []byte("FROM a")}, "a/data/cluster.key": {}, "a/data/identity.json": {}, "a/main": {}}
	dir := t.TempDir()
	if err := errors.Join(z.AddFS(files), z.Close(), os.WriteFile(dir+"/zip", source.Bytes(), 0o600)); err != nil {
		t.Fatal(err)
	}
	_, err := unpackProject(t.Context(), dir+"/zip", dir+"/context", &log)
	left, _ := filepath.Glob(dir + "/context/a/*")
	if err != nil || len(left) != 1 || filepath.Base(left[0]) != "main" || !strings.Contains(log.String(), `"a/data" belongs to a data directory`) {
		t.Errorf("%v; left: %q; log: %s", err, left, &log)
	}
}

func TestRemoveIgnored(t *testing.T) {
	for text, want := range map[string]string{
		"":                   ". a a/b a/b/x.go a/y z",
		"# z\n ./a/b/ \n":    ". a a/y z",
		"*\n!**/*.go":        ". a a/b a/b/x.go",
		"/a\n!/a/y\n**/none": ". a a/y z",
	} {
		dir := t.TempDir()
		root, err := os.OpenRoot(dir)
		if err != nil {
			t.Fatal(err)
		}
		var left []string
		err = errors.Join(os.CopyFS(dir, fstest.MapFS{"a/b/x.go": {}, "a/y": {}, "z": {}}), removeIgnored(t.Context(), root, text),
			fs.WalkDir(root.FS(), ".", func(name string, _ fs.DirEntry, err error) error { left = append(left, name); return err }), root.Close())
		if got := strings.Join(left, " "); err != nil || got != want {
			t.Errorf("%q: left %q, %v", text, got, err)
		}
	}
}
