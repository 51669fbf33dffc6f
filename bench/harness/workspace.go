package harness

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

const (
	workspaceName    = "workspace"
	workspaceArchive = "workspace.tar"

	// The workday searches for the text in this file, and edits the file.
	notesFile = "src/NOTES"
	notesText = "text that is in one file 5f1d"

	modulesPerPackage = 100
	modulesPerDir     = 9
	importedShare     = 10 // importing a package loads one of this many modules
)

// gitAs is the start of a git command that commits, and starts no work in the background.
const gitAs = "git -c user.name=bench -c user.email=bench@localhost -c gc.auto=0 -c maintenance.auto=false"

// makeWorkspace archives a project as a coding agent finds it: a git repository with two branches,
// node_modules with as many files as the sources, and a Python environment with two thirds as many.
func (s *sources) makeWorkspace(ctx context.Context) error {
	if err := errors.Join(s.makeLargeArchive(ctx), os.MkdirAll(s.path(workspaceName+"/src"), 0o755)); err != nil {
		return err
	}
	files := cmp.Or(s.cfg.TreeFiles, s.cfg.Files)
	if err := s.installNodePackages(ctx, files); err != nil {
		return err
	}
	if err := s.installPythonPackages(ctx, files/3); err != nil { // compiling doubles the files
		return err
	}
	// The branch "other" lacks a third of the sources.
	return s.run(ctx,
		[]string{"tar", "-xf", s.large().path(archiveName), "-C", workspaceName + "/src"},
		[]string{"sh", "-ec", `cd ` + workspaceName + `
			echo '` + notesText + `' >` + notesFile + `
			printf '/node_modules\n/tarballs\n/venv\n' >.gitignore
			git init -q -b main; git add --all; ` + gitAs + ` commit -qm one
			git checkout -qb other
			git ls-files -z src | head -z -n $(($(git ls-files src | wc -l) / 3)) | git update-index -z --force-remove --stdin
			` + gitAs + ` commit -qm two
			git checkout -qf main; git repack -adq --window=0`},
		[]string{"tar", "-cf", workspaceArchive, "-C", workspaceName, "."})
}

// npm returns an npm command that uses no network.
func (s *sources) npm(subcommand string) []string {
	return []string{
		"npm", subcommand, "--offline", "--no-audit", "--no-fund", "--no-update-notifier", "--ignore-scripts", "--cache", s.path("npm-cache"),
	}
}

// language describes the modules of a generated package.
type language struct {
	extension string
	index     string // the module that importing a package runs
	function  string // format of a function, from its number
	load      string // format of the statement that loads a module, from its directory and name
}

var (
	javaScript = language{".js", "index.js", "exports.f%d = (input) => input.map((value) => value + 1);\n", "require('./%s/%s');\n"}
	pythonCode = language{".py", "__init__.py", "def f%d(values):\n    return [value + 1 for value in values]\n", "from .%s import %s\n"}
)

// writePackage writes modules of 2 KiB, and an index that loads some of them.
func (l language) writePackage(root string, modules int) error {
	var text, index []byte
	for i := 0; len(text) < 2<<10; i++ {
		text = fmt.Appendf(text, l.function, i)
	}
	for i := range modules {
		dir, name := fmt.Sprint("dir", i/modulesPerDir), fmt.Sprint("module", i)
		if err := os.MkdirAll(filepath.Join(root, dir), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(root, dir, name+l.extension), text, 0o644); err != nil {
			return err
		}
		if i%importedShare == 0 {
			index = fmt.Appendf(index, l.load, dir, name)
		}
	}
	return os.WriteFile(filepath.Join(root, l.index), index, 0o644)
}

// packageSizes divides modules among packages.
func packageSizes(modules int) []int {
	return slices.Repeat([]int{min(modules, modulesPerPackage)}, max(1, modules/modulesPerPackage))
}

// installNodePackages installs packages from tarballs in the workspace, and writes main.js, which loads them all.
func (s *sources) installNodePackages(ctx context.Context, modules int) error {
	root := s.path(workspaceName)
	if err := os.Mkdir(root+"/tarballs", 0o755); err != nil {
		return err
	}
	dependencies, main := map[string]string{}, ""
	for i, size := range packageSizes(modules) {
		name := fmt.Sprint("library", i)
		source, tarball := s.path("node/"+name), "tarballs/"+name+".tgz"
		if err := errors.Join(
			javaScript.writePackage(source+"/package", size),
			os.WriteFile(source+"/package/package.json", fmt.Appendf(nil, `{"name": %q, "version": "1.0.0"}`, name), 0o644),
			s.run(ctx, []string{"tar", "-czf", filepath.Join(root, tarball), "-C", source, "package"}),
		); err != nil {
			return err
		}
		dependencies[name] = "file:" + tarball
		main += fmt.Sprintf("require(%q);\n", name)
	}
	list, _ := json.Marshal(dependencies) // plain data
	if err := errors.Join(
		os.WriteFile(root+"/package.json", fmt.Appendf(nil, `{"name": "workspace", "dependencies": %s}`, list), 0o644),
		os.WriteFile(root+"/main.js", []byte(main), 0o644),
	); err != nil {
		return err
	}
	_, err := output(ctx, root, nil, s.npm("install")...)
	return err
}

// installPythonPackages creates a virtual environment with compiled packages, and main.py, which imports them all.
func (s *sources) installPythonPackages(ctx context.Context, modules int) error {
	venv := s.path(workspaceName + "/venv")
	if err := s.run(ctx, []string{"python3", "-m", "venv", "--without-pip", venv}); err != nil {
		return err
	}
	out, err := output(ctx, "", nil, venv+"/bin/python", "-c", "import sysconfig; print(sysconfig.get_path('purelib'))")
	if err != nil {
		return err
	}
	site, main := strings.TrimSpace(string(out)), ""
	for i, size := range packageSizes(modules) {
		name := fmt.Sprint("library", i)
		if err := pythonCode.writePackage(filepath.Join(site, name), size); err != nil {
			return err
		}
		main += "import " + name + "\n"
	}
	return errors.Join(
		os.WriteFile(s.path(workspaceName+"/main.py"), []byte(main), 0o644),
		s.run(ctx, []string{venv + "/bin/python", "-m", "compileall", "-q", site}))
}
