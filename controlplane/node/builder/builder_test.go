package builder

import (
	"archive/zip"
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/moby/buildkit/frontend/dockerfile/parser"
)

func bracket(ref string) (string, error) { return "<" + ref + ">", nil }

var rewrites = map[string]string{
	"from a as B\nFROM b\nFROM scratch":                           "FROM <a> as B\nFROM b\nFROM scratch",
	"# FROM x \\\nFROM --platform=$P \\\n# why\n  a":              "# FROM x \\\nFROM <a>",
	"ARG V=1 N=\"py\"\nFROM $N:${V}${S:--slim}":                   "ARG V=1 N=\"py\"\nFROM <py:2-slim>",
	"FROM a\nCOPY --from=0 x y\nCOPY --chown=1 --from=c from=d y": "FROM <a>\nCOPY --from=0 x y\nCOPY --chown=1 --from=<c> from=d y",
	"FROM a\nRUN --mount=from=c,target=/c ls":                     "FROM <a>\nRUN --mount=from=<c>,target=/c ls",
	"FROM a\nRUN echo select \\\nfrom table":                      "FROM <a>\nRUN echo select \\\nfrom table",

	"FROM a\nCOPY --link --from=c x y\nADD --link=true x y": "FROM <a>\nCOPY --from=<c> x y\nADD x y",
	"FROM a\nRUN python3 << 'E'\nfrom os\nE":                "FROM <a>\n" + `RUN ["/bin/sh","-c","python3 << 'E'\nfrom os\nE\n"]`,
	"FROM a\nSHELL [\"bash\",\"-c\"]\nRUN <<-E\n\tls\nE":    "FROM <a>\nSHELL [\"bash\",\"-c\"]\n" + `RUN ["bash","-c","ls\n"]`,
}

func TestRefusedHeredocs(t *testing.T) {
	for step, want := range map[string]string{
		"RUN <<E\nls": "unterminated", "COPY <<E /f\n$HOME\nE": "line 2", "COPY x <<E /d/\nE": "only heredocs", "COPY <<../E /f\n../E": "not a file name",
	} {
		if _, err := rewriteDockerfile("FROM a\n"+step, nil, nil, heredocFiles{}, bracket); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%q: %v", step, err)
		}
	}
}

func TestRewriteDockerfile(t *testing.T) {
	for text, want := range rewrites {
		if got, err := rewriteDockerfile(text, map[string]string{"V": "2"}, nil, heredocFiles{}, bracket); err != nil || got != want+"\n" {
			t.Errorf("%q: got %q, %v", text, got, err)
		}
	}
}

func FuzzRewriteDockerfile(f *testing.F) {
	for text := range rewrites {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		got, err := rewriteDockerfile("FROM a\n"+text, nil, nil, heredocFiles{}, bracket)
		plain := !strings.Contains(strings.ToLower(text), "from") && !strings.ContainsAny(text, `\-<`)
		if _, invalid := parser.Parse(strings.NewReader("FROM a\n" + text)); invalid != nil {
			if err == nil {
				t.Errorf("accepted despite %v", invalid)
			}
		} else if err != nil && !strings.Contains(text, "<") || plain && got != "FROM <a>\n"+text+"\n" {
			t.Errorf("got %q, %v", got, err)
		}
	})
}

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

func TestFinalBase(t *testing.T) {
	for text, want := range map[string]string{
		"FROM @a\nFROM @b": "@b", "FROM @a AS One\nFROM @b\nFROM one AS two\nFROM two": "@a", "FROM @a\nFROM scratch": "",
	} {
		if got := finalBase(strings.ReplaceAll(text, "@", cachePrefix)); got != strings.ReplaceAll(want, "@", cachePrefix) {
			t.Errorf("%q: got %q, want %q", text, got, want)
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
