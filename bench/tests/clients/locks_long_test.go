//go:build long

package clients

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/need"
)

// newToolSite starts a site whose mirror has the real package managers, Python 3.12 and Node.js 24.
func newToolSite(t *testing.T) *buildSite {
	need.Programs(t, "python3", "npm", "micromamba")
	s := newBuildSite(t, `"disk": "16GiB"`)
	copyTo(t, s.packages, installed(t, "testdata/locks/mirror.py", func(string) [][]string {
		return [][]string{{"python3", "mirror.py", "download", sandboxPython}}
	}))
	s.publish("late", "1.0.0")
	images(t, s.Bin(), s.Data)
	s.start()
	return s
}

// publish adds a package for Python and Node.js that exports its version.
func (s *buildSite) publish(name, version string) {
	if r := cluster.Exec(s.api.t.Context(), s.packages, installLimit, nil, "python3", "mirror.py", "publish", s.mirror, name, version); r.Code != 0 {
		s.api.t.Fatal(r)
	}
}

func (s *buildSite) subtest(parent *testing.T, name string, test func(t *testing.T)) {
	defer func() { s.api.t = parent }()
	parent.Run(name, func(t *testing.T) {
		s.api.t = t
		test(t)
	})
}

// deployAndRead expects the project's command to write want to /out.
func (s *buildSite) deployAndRead(files map[string]string, want string) {
	s.api.t.Helper()
	s.deploy(files, "app deployed")
	if s.api.t.Failed() {
		s.api.t.FailNow()
	}
	s.expect("timeout 50 sh -c 'until [ -s /out ]; do sleep 0.1; done'; cat /out; rm -f /out", want)
}

// lockedProject has a dependency named WORD. Its command writes that package's version to /out.
type lockedProject struct {
	manifest, text, main, code string
	second, printSecond        string // a further dependency, and the command that prints its version
}

// Each tool locks version 1.0.0 of a dependency. Then 1.1.0 appears, and the project is deployed.
func TestBuildLockFiles(t *testing.T) {
	s := newToolSite(t)
	s.Do("sandbox", "create", "laptop", "--image", "blaxel/base-image")
	python := lockedProject{
		"pyproject.toml", "[project]\nname = \"app\"\nversion = \"1\"\nrequires-python = \">=3.10\"\ndependencies = [\"WORD>=1\"]\n",
		"main.py", "import WORD; open('/out', 'w').write(WORD.version)", `"late", `, `python3 -c 'import late; print(late.version)'`,
	}
	poetry, ownIndex := python, python
	poetry.text += fmt.Sprintf("[[tool.poetry.source]]\nname = \"own\"\nurl = %q\n", s.mirror+"/pip")
	ownIndex.text += fmt.Sprintf("[[tool.uv.index]]\ndefault = true\nurl = %q\n", s.mirror+"/pip")
	node := lockedProject{
		"package.json", `{"name": "app", "dependencies": {"WORD": "^1.0.0"}, "scripts": {"build": "cp a.js b.js", "start": "false", "prod": "node b.js"}}`,
		"a.js", "require('fs').writeFileSync('/out', require('WORD').version)", `"late": "1", `, `node -p 'require("late").version'`,
	}
	for _, c := range []struct {
		name, lock, command string
		lockedProject
	}{
		// The URLs in this lock file do not work, so the mirror must be used.
		{"uv", "uv.lock", "pip install uv && uv lock && sed -i 's#/files/#/gone/#; s#/pip#/gone#' uv.lock", python},
		{"uvindex", "uv.lock", "pip install uv && uv lock", ownIndex},
		{"poetry", "poetry.lock", "pip install --no-compile poetry && poetry lock", poetry},
		{"npm", "package-lock.json", "npm install --no-audit", node},
		{"pnpm7", "pnpm-lock.yaml", "npx --yes pnpm@7 install", node},
		{"pnpm8", "pnpm-lock.yaml", "npx --yes pnpm@8 install", node},
		{"pnpm10", "pnpm-lock.yaml", "npx --yes pnpm@10 install", node},
		{"yarn1", "yarn.lock", "YARN_REGISTRY=$NPM_CONFIG_REGISTRY YARN_DISABLE_SELF_UPDATE_CHECK=true npx --yes yarn@1 install", node},
		{"yarn4", "yarn.lock", "YARN_NPM_REGISTRY_SERVER=$NPM_CONFIG_REGISTRY YARN_ENABLE_TELEMETRY=0 npx --yes -p @yarnpkg/cli-dist yarn install", node},
		{"bun", "bun.lock", "npx --yes bun install", node},
		{"bunb", "bun.lockb", "echo 'install.saveTextLockfile = false' >bunfig.toml && npx --yes bun install", node},
	} {
		s.subtest(t, c.name, func(t *testing.T) {
			word := "word" + c.name
			files := map[string]string{c.manifest: strings.ReplaceAll(c.text, "WORD", word), c.main: strings.ReplaceAll(c.code, "WORD", word)}
			s.publish(word, "1.0.0")
			r := s.Run("sandbox", "exec", "laptop",
				fmt.Sprintf("cd $(mktemp -d) && echo '%s' >%s && (%s) >&2 && cat %s", files[c.manifest], c.manifest, c.command, c.lock))
			if r.Code != 0 {
				t.Fatal(r)
			}
			s.publish(word, "1.1.0")
			if c.name == "uv" || c.name == "npm" { // shows that the lock file makes the difference
				s.deployAndRead(files, "1.1.0")
			}
			files[c.lock] = r.Stdout
			s.deployAndRead(files, "1.0.0")

			if c.name == "uv" || c.name == "pnpm10" {
				withdrawn := maps.Clone(files)
				withdrawn[c.lock] = strings.ReplaceAll(r.Stdout, "1.0.0", "1.0.7")
				withdrawn[c.manifest] = strings.ReplaceAll(files[c.manifest], "1.0.0", "1.0.7")
				s.deploy(withdrawn, "Build failed", "1.0.7")
			}

			// The manifest gains a dependency that the lock file lacks.
			files[c.manifest] = strings.Replace(files[c.manifest], `"`+word, c.second+`"`+word, 1)
			if c.name == "npm" {
				s.deploy(files, "Build failed", "Missing: late")
				return
			}
			s.deployAndRead(files, "1.0.0")
			s.expect(c.printSecond, "1.0.0")
			files[c.manifest] = strings.Replace(files[c.manifest], `"late"`, `"absent"`, 1)
			s.deploy(files, "Build failed", "absent")
		})
	}
}

func TestBuildInterpreters(t *testing.T) {
	s := newToolSite(t)
	project := func(name, text string) map[string]string {
		if name == "package.json" {
			return map[string]string{name: text, "index.js": "require('fs').writeFileSync('/out', process.version.split('.')[0])"}
		}
		return map[string]string{name: text, "requirements.txt": "late", "main.py": "import late, ssl, sys; open('/out', 'w').write(sys.version[:4])"}
	}
	s.deployAndRead(project(".python-version", "3.12\n"), "3.12")
	s.deployAndRead(project("pyproject.toml", "project.requires-python = '>=3.12'"), "3.12")
	s.deployAndRead(project("pyproject.toml", "tool.poetry.dependencies.python = '^3.9'"), "3.11")
	s.deployAndRead(project("package.json", `{"engines": {"node": "^16 || >=23"}}`), "v24")
	s.deploy(project(".python-version", "3.99"), "Build failed", "python 3.99 is required", "no such version")
	s.deploy(project(".python-version", "pypy3.10"), "Build failed", "not a version of CPython")
	s.deploy(project("package.json", `{"engines": {"node": "99.x"}}`), "Build failed", "nodejs 99.x is required", "no such version")
}
