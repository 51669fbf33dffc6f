package builder

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/moby/patternmatcher"
	"github.com/moby/patternmatcher/ignorefile"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"agentdrive/internal/archive"
	"agentdrive/internal/datadir"
	"agentdrive/internal/manifest"
)

var sourceLimits = archive.Limits{Bytes: 4 << 30, Entries: 200_000}

const (
	maxConfigFile = 1 << 20
	loginsFile    = ".docker/config.json"
	argsFile      = ".env.build"
)

// project is what a source archive says about its build.
type project struct {
	dockerfile string
	command    string // replaces the image's command unless empty
	args       map[string]string
	logins     logins
	ignored    string // the text of .dockerignore
}

// unpackProject extracts source into the new directory dir. It removes the files
// with credentials, so that COPY cannot put them into the image.
func unpackProject(ctx context.Context, source, dir string, log io.Writer) (*project, error) {
	f, err := os.Open(source)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err := errors.Join(err, os.Mkdir(dir, 0o755)); err != nil {
		return nil, err
	}
	if err := archive.ExtractZip(ctx, dir, f, info.Size(), sourceLimits); err != nil {
		return nil, err
	}
	if err := removeDataDirs(dir, log); err != nil {
		return nil, err
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, err
	}
	defer root.Close()
	p, err := readProject(root.FS())
	if err == nil {
		err = removeIgnored(ctx, root, p.ignored)
	}
	return p, errors.Join(err, root.RemoveAll(loginsFile), root.RemoveAll(argsFile))
}

// removeIgnored applies a .dockerignore. buildah reads some patterns differently, and does not apply them to mounts.
func removeIgnored(ctx context.Context, root *os.Root, text string) error {
	patterns, err := ignorefile.ReadAll(strings.NewReader(text))
	matcher, invalid := patternmatcher.New(patterns)
	if err := errors.Join(err, invalid); err != nil {
		return fmt.Errorf(".dockerignore: %w", err)
	}
	var dirs []string // that an exception may keep
	err = fs.WalkDir(root.FS(), ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}
		if ignored, err := matcher.MatchesOrParentMatches(name); !ignored {
			return errors.Join(err, ctx.Err())
		} else if !e.IsDir() {
			return errors.Join(root.Remove(name), ctx.Err())
		}
		dirs = append(dirs, name)
		return ctx.Err()
	})
	for _, dir := range slices.Backward(dirs) {
		_ = root.Remove(dir) // fails unless it is empty
	}
	return err
}

// removeDataDirs is for the sources of clients that upload a data directory, such as bl.
func removeDataDirs(top string, log io.Writer) error {
	return filepath.WalkDir(top, func(dir string, e fs.DirEntry, err error) error {
		if err != nil || !e.IsDir() || !datadir.Is(dir) {
			return err
		} else if dir == top {
			return errors.New("the source " + datadir.LeftOut)
		}
		fmt.Fprintf(log, "Warning: %q %s\n", dir[len(top)+1:], datadir.LeftOut)
		return cmp.Or(os.RemoveAll(dir), fs.SkipDir)
	})
}

func readProject(root fs.FS) (*project, error) {
	files := &sourceFiles{root: root}
	m, err := manifest.Parse([]byte(files.text(manifest.FileName)))
	if err != nil {
		return nil, err
	}
	dockerfile := files.first("Dockerfile", "dockerfile", "Containerfile")
	p := &project{dockerfile: files.text(dockerfile), command: m.Entrypoint.Prod, args: map[string]string{}}
	p.ignored = files.text(files.first(dockerfile+".dockerignore", ".dockerignore", ".containerignore"))
	maps.Copy(p.args, m.Build.Args)
	// bl writes the values unquoted, so this is not dotenv syntax.
	for line := range strings.Lines(files.text(argsFile)) {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		key, value, ok := strings.Cut(line, "=")
		if !ok {
			return nil, errors.New(argsFile + ": every line must be NAME=VALUE")
		}
		p.args[strings.TrimSpace(key)] = strings.TrimSpace(value)
	}
	err = json.Unmarshal([]byte(cmp.Or(files.text(loginsFile), "{}")), &p.logins)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", loginsFile, err)
	}
	if p.dockerfile == "" {
		p.dockerfile, err = generateDockerfile(files, p.command != "")
	}
	return p, cmp.Or(files.err, err)
}

// sourceFiles reads optional text files and remembers the first error.
type sourceFiles struct {
	root fs.FS
	err  error
}

// first returns the first of names that exists, or "".
func (f *sourceFiles) first(names ...string) string {
	for _, name := range names {
		if _, err := fs.Lstat(f.root, name); err == nil {
			return name
		}
	}
	return ""
}

// existing returns those of names that exist.
func (f *sourceFiles) existing(names ...string) []string {
	return slices.DeleteFunc(names, func(name string) bool { return f.first(name) == "" })
}

// head returns the start of a file of any size, or "" if it is absent.
func (f *sourceFiles) head(name string) string {
	if f.err != nil || f.first(name) == "" {
		return ""
	}
	var file fs.File
	if file, f.err = f.root.Open(name); f.err != nil {
		return ""
	}
	defer file.Close()
	var data []byte
	data, f.err = io.ReadAll(io.LimitReader(file, 4096))
	return string(data)
}

// text returns a file without BOM and carriage returns, or "" if it is absent.
func (f *sourceFiles) text(name string) string {
	if f.err != nil || f.first(name) == "" {
		return ""
	}
	if info, err := fs.Stat(f.root, name); err == nil && info.Size() > maxConfigFile {
		f.err = fmt.Errorf("%s is larger than 1 MiB", name)
		return ""
	}
	var data []byte
	data, f.err = fs.ReadFile(f.root, name)
	if f.err == nil {
		data, _, f.err = transform.Bytes(unicode.BOMOverride(transform.Nop), data)
	}
	return strings.ReplaceAll(string(data), "\r\n", "\n")
}

// logins is the "auths" part of a Docker configuration. Credential helpers are
// not read: they name programs to run.
type logins struct{ Auths map[string]authn.AuthConfig }

// Resolve implements authn.Keychain.
func (l logins) Resolve(target authn.Resource) (authn.Authenticator, error) {
	for key, auth := range l.Auths {
		host, _, _ := strings.Cut(strings.TrimPrefix(strings.TrimPrefix(key, "https://"), "http://"), "/")
		if registry, err := name.NewRegistry(host, name.StrictValidation); err == nil && registry.RegistryStr() == target.RegistryStr() {
			return authn.FromConfig(auth), nil
		}
	}
	return authn.Anonymous, nil
}
