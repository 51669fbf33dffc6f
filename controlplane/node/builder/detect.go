package builder

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"sync"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/internal/toolchain"
)

// recipe is a generated Dockerfile. Steps that need no source code come before
// it is copied, so that they stay cached when only the code changes.
type recipe struct {
	before, after []string
	command       []string
}

// generateDockerfile describes a project that has no Dockerfile.
func generateDockerfile(files *sourceFiles, hasEntrypoint bool) (string, error) {
	python, js := files.first("requirements.txt", "pyproject.toml") != "", files.first("package.json") != ""
	if !python && !js && !hasEntrypoint {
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
	if js && err == nil {
		base, err = "blaxel/node", r.addNode(files)
	}
	// With the base's HOME, tools would keep their caches in the project, and take its dotfiles for the user's.
	steps := slices.Concat([]string{"FROM " + base, "WORKDIR /blaxel", "ENV HOME=/root"}, r.before, []string{"COPY . ."}, r.after)
	if r.command != nil && !hasEntrypoint {
		steps = append(steps, "CMD "+execForm(r.command...))
	}
	return strings.Join(steps, "\n"), err
}

// install adds a step that installs dependencies. Unless it needs the source code, it sees only inputs.
func (r *recipe) install(step string, needsSource bool, inputs []string) {
	switch {
	case needsSource:
		r.after = append(r.after, step)
	case len(inputs) > 0:
		r.before = append(r.before, "COPY "+strings.Join(inputs, " ")+" ./", step)
	default:
		r.before = append(r.before, step)
	}
}

// toolchainDir, in node.InsideDir, is named after its content, so that a changed script
// does not match the layer cache.
var toolchainDir = sync.OnceValue(func() string {
	return fmt.Sprintf("toolchain-%.4x", sha256.Sum256(fmt.Append(nil, toolchain.Scripts())))
})

// step returns the instruction that runs a function of the toolchain's step.sh.
func step(function string, args ...string) string {
	return "RUN " + execForm(append([]string{"/bin/sh", path.Join(node.InsideDir, toolchainDir(), "step.sh"), function}, args...)...)
}

func execForm(args ...string) string {
	var text strings.Builder
	out := json.NewEncoder(&text)
	out.SetEscapeHTML(false) // the build log shows version ranges
	_ = out.Encode(args)     // strings always encode
	return strings.TrimSpace(text.String())
}
