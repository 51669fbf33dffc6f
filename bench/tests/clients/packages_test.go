package clients

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/testnet"
)

// TestPackages installs the packages in sdk as their guide says, and runs their own tests and the guide's programs.
func TestPackages(t *testing.T) {
	cluster.Need(t, "git")
	bin, err := cluster.Build(t.TempDir())
	must(t, err)
	c := cluster.New(t, cluster.Options{Bin: bin, Platform: []string{"--api", "127.0.0.1:0", "--gateway", "127.0.0.1:0"}})
	images(t, bin, c.Data)
	c.Up()
	c.WaitFor("healthy")

	s := packageSite{Cluster: c, clone: t.TempDir()}
	s.python = pythonWith(t, "testdata/sdk-python")[0]
	s.modules = filepath.Dir(javascriptWith(t, "testdata/sdk-js")[1]) + "/node_modules"
	shellIn(t, "../../..", `git ls-files -coz --exclude-standard .gitignore package.json sdk docs/examples/fork-and-merge |
		tar --null --ignore-failed-read -cT - | tar -xC `+s.clone+"; cd "+s.clone+"; "+commitAll)
	t.Run("python", s.pythonPackage)
	t.Run("typescript", s.typescriptPackage)
}

const commitAll = "git init -qb main; git config user.name a; git config user.email a@example.org; git add .; git commit -qm first"

type packageSite struct {
	*cluster.Cluster
	clone   string // a repository with the files of this one that the packages need
	python  string // has the Python package's dependencies, but not the package
	modules string // has TypeScript
}

func install(t *testing.T, dir string, command ...string) {
	t.Helper()
	if r := cluster.Exec(t.Context(), dir, installLimit, nil, testnet.Installer(command...)...); r.Code != 0 {
		t.Fatal(r)
	}
}

func (s packageSite) pythonPackage(t *testing.T) {
	t.Parallel()
	fromPath, fromGit := t.TempDir(), t.TempDir()
	for target, source := range map[string]string{
		fromPath: s.clone + "/sdk/python[deepagents]", fromGit: "agentdrive @ git+file://localhost" + s.clone + "#subdirectory=sdk/python",
	} {
		install(t, target, s.python, "-m", "pip", "install", "--no-index", "--no-deps", "--no-build-isolation", "--target", ".", source)
	}
	run := func(t *testing.T, dir, installed, script string) string {
		return runWithEnv(t, s.Cluster, dir, filepath.Dir(s.python), "PYTHONPATH="+installed+"; "+script)
	}
	const pytest = "python -m pytest -q -p no:cacheprovider -p no:langsmith_plugin --basetemp $TMPDIR/pytest -k "
	t.Log(run(t, s.clone+"/sdk/python", fromGit, pytest+"test_long_command --basetemp $TMPDIR/long & "+pytest+"'not test_long_command'; wait $!"))
	t.Run("example", func(t *testing.T) {
		checkExample(t, run(t, s.clone+"/docs/examples/fork-and-merge", fromPath, "python main.py"))
	})
	t.Run("readme", func(t *testing.T) {
		project := t.TempDir()
		must(t, os.WriteFile(project+"/attempts.py", []byte(firstPythonProgram(t, "README.md")), 0o644))
		shellIn(t, project, commitAll)
		output := run(t, project, fromPath, "python attempts.py")
		_, branch, _ := strings.Cut(output, "\ngit merge ")
		if !strings.Contains(output, "\n+green\n") || strings.Contains(output, "\n+red\n") || branch == "" {
			t.Fatalf("want the patch and the branch of the green attempt:\n%s", output)
		}
		if got := shellIn(t, project, "git merge -q "+branch+"cat color"); got != "green\n" {
			t.Errorf("after the merge: %q", got)
		}
	})
	t.Run("three-attempts", func(t *testing.T) {
		program := firstPythonProgram(t, "docs/guide/python-and-typescript.md")
		if lines := strings.Count(program, "\n"); lines > 15 {
			t.Errorf("the program has %d lines", lines)
		}
		project := s.projectWithPackages(t)
		must(t, os.WriteFile(project+"/../attempts.py", []byte(program), 0o644))
		// The broken edit is the smallest, so it wins if the tests import anything but the fork's file.
		run(t, project, fromPath, `python ../attempts.py 'sed -i s/10/9/ src/shop.py' 'sed -i s/10/12/ src/shop.py' 'sed -i s/10/12/ src/shop.py; seq 9 >notes'`)
		const check = "cat src/shop.py; git status --short; git ls-files; .venv/bin/python -m pytest -q >/dev/null"
		if got := strings.Join(strings.Fields(shellIn(t, project, check)), " "); got != "PRICE = 12 .gitignore package.json src/shop.py test_shop.py" {
			t.Errorf("after the merge: %s", got)
		}
	})
}

func firstPythonProgram(t *testing.T, page string) string {
	text, err := os.ReadFile("../../../" + page)
	must(t, err)
	_, program, _ := strings.Cut(string(text), "```python\n")
	program, _, _ = strings.Cut(program, "```")
	return program
}

// projectWithPackages returns a repository whose Python environment has an editable install, and an interpreter at a path that no sandbox has.
// It is Debian's, because the guide's program needs an environment of the sandbox's version of Python.
func (s packageSite) projectWithPackages(t *testing.T) string {
	dir := t.TempDir()
	shellIn(t, dir, `mkdir -p shop/src shop/node_modules; ln -s /usr/bin/python3 python3; cd shop
		../python3 -m venv --without-pip .venv; ln -sf "$PWD/../python3" .venv/bin/python3
		packages=$(echo .venv/lib/*/site-packages); echo "$PWD/src" >$packages/shop.pth
		for name in pytest _pytest 'pluggy*' iniconfig packaging pygments py.py; do cp -r `+filepath.Dir(s.python)+`/../lib/*/site-packages/$name $packages; done
		cp -r `+s.modules+`/typescript node_modules; mkdir node_modules/.bin; ln -s ../typescript/bin/tsc node_modules/.bin
		echo '{"scripts": {"test": "tsc --version"}}' >package.json
		echo 'PRICE = 10' >src/shop.py
		printf 'import shop\ndef test_price(): assert shop.PRICE >= 10\n' >test_shop.py
		printf '.venv\nnode_modules\n__pycache__\n' >.gitignore
		`+commitAll)
	return dir + "/shop"
}

func (s packageSite) typescriptPackage(t *testing.T) {
	t.Parallel()
	project := func(source, files string) string {
		dir := t.TempDir()
		shellIn(t, dir, `echo '{"type": "module"}' >package.json; cp `+s.clone+files+" .")
		install(t, dir, "npm", "install", "--prefer-offline", "--no-audit", "--no-fund", source)
		return dir
	}
	compile := "tsc --strict --skipLibCheck --module nodenext --target es2025 --types node --typeRoots " + s.modules + "/@types *.ts; "
	run := func(t *testing.T, dir, script string) string {
		return runWithEnv(t, s.Cluster, dir, s.modules+"/.bin", compile+script)
	}
	t.Log(run(t, project("git+file://"+s.clone, "/sdk/typescript/test/*"), "node --test --test-concurrency 3 *.test.js"))
	t.Run("example", func(t *testing.T) {
		dir := project(s.clone+"/sdk/typescript", "/docs/examples/fork-and-merge/main.ts")
		checkExample(t, run(t, dir, "node main.js"))
		s.checkInterrupt(t, dir)
	})
}

// checkInterrupt runs the guide's signal handler in a directory that has the TypeScript package.
func (s packageSite) checkInterrupt(t *testing.T, dir string) {
	handler := shellIn(t, "../../..", "grep SIGINT docs/guide/python-and-typescript.md")
	program := `import { Drive } from "agentdrive";
		await using project = await Drive.temporary("interrupted");` + handler + `
		const box = await (await project.fork()).sandbox();
		console.log(box.name);
		const running = box.run("sleep 600");
		process.kill(process.pid, "SIGINT");
		await running;`
	must(t, os.WriteFile(dir+"/interrupted.mts", []byte(program), 0o644))
	const script = `if node interrupted.mts >box; then exit 1; fi; test -s box; "$0" drive list >left; "$0" sandbox list >>left
		if grep -e interrupted- -f box left; then exit 1; fi`
	runWithEnv(t, s.Cluster, dir, s.modules+"/.bin", script)
}

func checkExample(t *testing.T, output string) {
	t.Helper()
	rest := output
	for _, want := range []string{
		"diff --git a/price.txt b/price.txt\n", "-10\n+12\n", "+# Shop\n", "-10\n+8\n", "was not merged: /price.txt\n", "after the undo: 10\n# Shop\n",
	} {
		var found bool
		if _, rest, found = strings.Cut(rest, want); !found {
			t.Fatalf("want %q in the output:\n%s", want, output)
		}
	}
}

// runWithEnv runs a script with what `agentdrive env` prints, and with further directories in PATH.
func runWithEnv(t *testing.T, c *cluster.Cluster, dir, path, script string) string {
	t.Helper()
	env := []string{
		"AGENTDRIVE_DATA=" + c.Data, "HOME=" + t.TempDir(), "TMPDIR=" + t.TempDir(), "PATH=" + path + ":" + os.Getenv("PATH"), "PYTHONDONTWRITEBYTECODE=",
	}
	r := cluster.Exec(t.Context(), dir, casesLimit, env, "sh", "-ec", `eval "$("$0" env)"; `+script, c.Bin())
	if r.Code != 0 {
		t.Fatal(r)
	}
	return r.Stdout + r.Stderr
}
