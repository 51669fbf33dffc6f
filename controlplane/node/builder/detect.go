package builder

import (
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pelletier/go-toml/v2"
)

// recipe is a generated Dockerfile. Steps that need no source code come before
// it is copied, so that they stay cached when only the code changes.
type recipe struct {
	before, after []string
	command       []string
}

// generateDockerfile describes a project that has no Dockerfile.
func generateDockerfile(files *sourceFiles, hasEntrypoint bool) (string, error) {
	python, node := files.first("requirements.txt", "pyproject.toml") != "", files.first("package.json") != ""
	if !python && !node && !hasEntrypoint {
		return "",
			errors.New("nothing to build: add a Dockerfile, requirements.txt, " +
				"pyproject.toml or package.json, or set prod under [entrypoint] in blaxel.toml")
	}
	var r recipe
	var err error
	base := "blaxel/base-image"
	if python {
		base, err = "blaxel/py-app", r.addPython(files)
	}
	if node && err == nil {
		base, err = "blaxel/node", r.addNode(files)
	}
	steps := slices.Concat([]string{"FROM " + base, "WORKDIR /blaxel"}, r.before, []string{"COPY . ."}, r.after)
	if r.command != nil && !hasEntrypoint {
		steps = append(steps, "CMD "+execForm(r.command...))
	}
	return strings.Join(steps, "\n"), err
}

func execForm(args ...string) string {
	text, _ := json.Marshal(args) // strings always encode
	return string(text)
}

// localRequirement matches requirements that refer to other files of the project.
var localRequirement = regexp.MustCompile(`(?m)^\s*(-[rce]|--(requirement|constraint|editable|find-links)|-f|\.|[\w.-]+(/|\.whl|\.tar\.gz))|file:`)

func (r *recipe) addPython(files *sourceFiles) error {
	r.before = append(r.before, "RUN python3 -m venv .venv", "ENV PATH=/blaxel/.venv/bin:$PATH PYTHONUNBUFFERED=1")
	if main := files.first("main.py", "app.py", "server.py", "src/main.py", "src/app.py", "src/server.py"); main != "" {
		r.command = []string{"python3", main}
	}
	pip := func(args ...string) string {
		return "RUN " + execForm(append([]string{"/blaxel/.venv/bin/pip", "install", "--no-cache-dir", "--disable-pip-version-check"}, args...)...)
	}
	if files.first("requirements.txt") != "" {
		install := pip("-r", "requirements.txt")
		if localRequirement.MatchString(files.text("requirements.txt")) {
			r.after = append(r.after, install)
		} else {
			r.before = append(r.before, "COPY requirements.txt ./", install)
		}
		return nil
	}
	var pyproject struct {
		Project     struct{ Dependencies []string }
		BuildSystem *struct{} `toml:"build-system"`
	}
	if err := toml.Unmarshal([]byte(files.text("pyproject.toml")), &pyproject); err != nil {
		return fmt.Errorf("pyproject.toml: %w", err)
	}
	if dependencies := pyproject.Project.Dependencies; slices.ContainsFunc(dependencies, localRequirement.MatchString) {
		r.after = append(r.after, pip(dependencies...))
	} else if len(dependencies) > 0 {
		r.before = append(r.before, pip(dependencies...))
	}
	if pyproject.BuildSystem != nil {
		r.after = append(r.after, pip("."))
	}
	return nil
}

// localPackage matches a package.json whose installation needs the source code.
var localPackage = regexp.MustCompile(`"(workspaces|preinstall|install|postinstall|prepare)"\s*:|"file:`)

func (r *recipe) addNode(files *sourceFiles) error {
	var manifest struct {
		Main    string
		Scripts struct{ Build, Start string }
	}
	text := files.text("package.json")
	if err := json.Unmarshal([]byte(text), &manifest); err != nil {
		return fmt.Errorf("package.json: %w", err)
	}
	lock, install := files.first("npm-shrinkwrap.json", "package-lock.json"), "install"
	if lock != "" {
		install = "ci"
	}
	install = "RUN npm " + install + " --no-audit --no-fund --no-update-notifier --cache /tmp/npm && rm -rf /tmp/npm"
	if localPackage.MatchString(text) {
		r.after = append(r.after, install)
	} else {
		r.before = append(r.before, fmt.Sprintf("COPY package.json %s %s ./", lock, files.first(".npmrc")), install)
	}
	if manifest.Scripts.Build != "" {
		r.after = append(r.after, "RUN npm run --no-update-notifier build")
	}
	switch main := files.first("index.js", "server.js"); {
	case manifest.Scripts.Start != "":
		r.command = []string{"npm", "start", "--no-update-notifier"}
	case manifest.Main != "":
		r.command = []string{"node", manifest.Main}
	case main != "":
		r.command = []string{"node", main}
	}
	return nil
}
