package image

import (
	"context"
	"embed"
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// templateFiles has, for each template, files to copy into its root.
//
//go:embed templates
var templateFiles embed.FS

// template is one of the platform's images that is built only on request.
type template struct {
	recipes []recipe
	setup   string // shell command that runs in the root
	image   node.Image
}

var templates = map[string]template{
	"blaxel/jupyter-server:latest": {
		recipes: []recipe{recipes[0], {packages: []string{"python3-ipykernel", "python3-jupyter-client", "python3-matplotlib", "python3-pandas"}}},
		image: node.Image{
			Command: []string{"python3", "/usr/local/lib/interpreter.py"}, WorkingDir: "/blaxel",
			Env: []node.Env{{Name: "SANDBOX_READY_PORT", Value: "8888"}, {Name: "PYDEVD_DISABLE_FILE_VALIDATION", Value: "1"}},
		},
	},
	"blaxel/nextjs:latest": {
		recipes: recipes,
		setup:   "cd /blaxel/app && npm ci --ignore-scripts --no-audit --no-fund --cache /tmp/npm >&2 && rm -rf node_modules/@*/*musl*",
		image:   node.Image{WorkingDir: "/blaxel", Env: []node.Env{{Name: "NEXT_TELEMETRY_DISABLED", Value: "1"}}},
	},
}

// BuildTemplate makes blaxel/jupyter-server or blaxel/nextjs, unless it exists.
func (s *Store) BuildTemplate(ctx context.Context, ref string, mirrors Mirrors, progress Progress) (node.Image, error) {
	ref, err := Canonical(ref)
	t, known := templates[ref]
	if err != nil || !known {
		return node.Image{}, errs.E("image.base", errs.Invalid, "only blaxel/jupyter-server and blaxel/nextjs are built by name", err).
			WithHint("omit the name to build blaxel/base-image, blaxel/py-app and blaxel/node")
	}
	if img, _, err := s.Find(ref); !errs.Is(err, errs.NotExist) && !errs.Is(err, errs.Corrupt) {
		return img, err
	}
	work, err := os.MkdirTemp(filepath.Join(s.dir, "tmp"), "base-")
	if err != nil {
		return node.Image{}, errs.E("image.base", errs.IO, "", err)
	}
	defer os.RemoveAll(work)
	steps := slices.Clone(t.recipes)
	for i := range steps {
		steps[i].refs = nil
	}
	last := recipe{refs: []string{ref}}
	if last.hook, err = t.prepare(work, strings.TrimSuffix(path.Base(ref), ":latest")); err != nil {
		return node.Image{}, errs.E("image.base", errs.IO, "", err)
	}
	steps = append(steps, last)
	if err := debootstrap(ctx, work, steps, mirrors, progress); err != nil {
		return node.Image{}, err
	}
	t.image.Env = slices.Concat(pip, t.image.Env)
	made, err := s.fromTar(ctx, t.image, last.refs, work, tree(len(steps)-1))
	if err != nil {
		return node.Image{}, err
	}
	return made[0], nil
}

// prepare writes the template's files to work, and returns the hook that installs them.
func (t template) prepare(work, name string) (hook string, err error) {
	files, err := fs.Sub(templateFiles, "templates/"+name)
	if err != nil {
		return "", err
	}
	root := filepath.Join(work, "files")
	err = errors.Join(os.CopyFS(root, files), os.Mkdir(filepath.Join(root, "tmp"), 0o700),
		os.WriteFile(filepath.Join(root, "tmp/setup"), []byte(t.setup), 0o600))
	return `umask 022 && cp -r --no-preserve=mode "$AGENTDRIVE_OUT"/files/* "$1" && ` + setupHook + "sh -e /tmp/setup", err
}
