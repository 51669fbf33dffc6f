package builder

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pelletier/go-toml/v2"
)

// pyproject is what a build needs of pyproject.toml.
type pyproject struct {
	Project struct {
		Dependencies   []string
		RequiresPython string `toml:"requires-python"`
	}
	BuildSystem *struct{} `toml:"build-system"`
	Tool        struct {
		UV struct {
			Package         *bool
			RequiredVersion string `toml:"required-version"`
		}
		Poetry struct{ Dependencies *struct{ Python string } }
	}
}

var (
	// localRequirement matches requirements that refer to other files of the project.
	localRequirement = regexp.MustCompile(`(?m)^\s*(-[rce]|--(requirement|constraint|editable|find-links)|-f|\.|[\w.-]+(/|\.whl|\.tar\.gz))|file:`)
	// localSource matches a pyproject.toml whose lock file cannot be installed without the source code.
	localSource = regexp.MustCompile(`\b(path|file|dynamic|find-links|license-files)\s*=|\bworkspace\b|file:`)
	// pythonPin matches the first version in .python-version.
	pythonPin = regexp.MustCompile(`(?m)^[ \t]*(?:c?python[-@]?)?([^#\s][^#\n]*)`)
)

func (r *recipe) addPython(files *sourceFiles) error {
	var p pyproject
	if err := toml.Unmarshal([]byte(files.text("pyproject.toml")), &p); err != nil {
		return fmt.Errorf("pyproject.toml: %w", err)
	}
	if main := files.first("main.py", "app.py", "server.py", "src/main.py", "src/app.py", "src/server.py"); main != "" {
		r.command = []string{"python3", main}
	}
	venv := []string{step("use_python", p.pythonConstraints(files)...), "ENV PATH=/blaxel/.venv/bin:$PATH PYTHONUNBUFFERED=1"}
	needsSource := localSource.MatchString(files.text("pyproject.toml"))
	switch lock := p.lockFile(files); lock {
	case "uv.lock":
		version := p.Tool.UV.RequiredVersion
		if version != "" && !strings.ContainsAny(version, "<>=") {
			version = "==" + version
		}
		r.before = slices.Concat(r.before, []string{step("python_tool", "uv", "uv"+version), "ENV UV_NO_SYNC=1"}, venv)
		r.install(step("install_uv"), needsSource, files.existing("pyproject.toml", lock, "uv.toml"))
		if set := p.Tool.UV.Package; set == nil && p.BuildSystem != nil || set != nil && *set {
			r.after = append(r.after, step("install_uv_project"))
		}
	case "poetry.lock":
		r.before = slices.Concat(r.before, []string{step("python_tool", "poetry", "poetry==2.*", "poetry-plugin-export")}, venv)
		r.before = append(r.before, "ENV VIRTUAL_ENV=/blaxel/.venv")
		r.install(step("install_poetry"), needsSource, files.existing("pyproject.toml", lock, "poetry.toml"))
		if p.BuildSystem != nil {
			r.after = append(r.after, "RUN poetry install --only-root")
		}
	default:
		r.before = append(r.before, venv...)
		r.addPip(files, p)
	}
	return nil
}

// lockFile returns "" if the project has none, or lists its dependencies only in requirements.txt.
func (p pyproject) lockFile(files *sourceFiles) string {
	if len(p.Project.Dependencies) == 0 && p.Tool.Poetry.Dependencies == nil && files.first("requirements.txt") != "" {
		return ""
	}
	return files.first("uv.lock", "poetry.lock")
}

func (p pyproject) pythonConstraints(files *sourceFiles) []string {
	all := []string{p.Project.RequiresPython}
	if poetry := p.Tool.Poetry.Dependencies; poetry != nil {
		all = append(all, poetry.Python)
	}
	if pin := pythonPin.FindStringSubmatch(files.text(".python-version")); pin != nil {
		all = append(all, strings.TrimSpace(pin[1]))
	}
	return slices.DeleteFunc(all, func(c string) bool { return c == "" || c == "system" })
}

func (r *recipe) addPip(files *sourceFiles, p pyproject) {
	pip := func(args ...string) string {
		return "RUN " + execForm(append([]string{"/blaxel/.venv/bin/pip", "install", "--no-cache-dir", "--disable-pip-version-check"}, args...)...)
	}
	if name := files.first("requirements.txt"); name != "" {
		r.install(pip("-r", name), localRequirement.MatchString(files.text(name)), []string{name})
		return
	}
	if dependencies := p.Project.Dependencies; len(dependencies) > 0 {
		r.install(pip(dependencies...), slices.ContainsFunc(dependencies, localRequirement.MatchString), nil)
	}
	if p.BuildSystem != nil {
		r.after = append(r.after, pip("."))
	}
}
