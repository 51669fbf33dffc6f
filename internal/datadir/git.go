package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

const header = "# Agent Drive's data directory holds keys, which must stay out of git.\n"

// These match what the product puts at the top of a data directory. A project may use the common names too.
var (
	privateNames = strings.Fields("cluster.json cluster.key* .cluster.* .settings.json.* identity.json join.json supervisor.lock metaserver-*/ chunkserver-*/ controlplane/")
	commonNames  = strings.Fields(".gitignore settings.json builds.json cache csi images logs machines members mounter mounts run sandboxes volumes")
)

// HideFromGit makes git ignore the product's files, through a .gitignore in dir. Call it before you create anything
// in dir: a common name that exists by then, such as a project's own data/images, stays visible.
//
// In the directory of an earlier release, nothing tells whose those names are. So the call that writes the file
// in a git repository returns a notice for the user.
func HideFromGit(dir string) (notice string, _ error) { return hide(dir, has(dir, "identity.json")) }

// HideServerFromGit is HideFromGit for the directory of one server. Git ignores all of it if it has no other files yet.
func HideServerFromGit(dir string) (notice string, _ error) {
	entries, _ := os.ReadDir(dir)
	return hide(dir, has(dir, "identity.json") || !slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() != "cluster.key" }))
}

func hide(dir string, whole bool) (notice string, _ error) {
	file := filepath.Join(dir, ".gitignore")
	old, err := os.ReadFile(file)
	if strings.Contains(string(old), strings.TrimSpace(header)) {
		return "", nil
	} else if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", err
	}
	used := Is(dir)
	names := slices.DeleteFunc(slices.Clone(commonNames), func(name string) bool { return has(dir, name) && (!used || name == ".gitignore") })
	text := header + "/" + strings.Join(append(names, privateNames...), "\n/") + "\n"
	if len(old) > 0 {
		text = "\n" + text
	} else if whole {
		text, names = header+"*\n", []string{"all else"}
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	f, err := os.OpenFile(file, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
	if err != nil {
		return "", err
	}
	_, err = f.WriteString(text)
	dir = resolve(dir) // it may be a Pin's
	if err = errors.Join(err, f.Close()); err != nil || !atOrAbove(dir, func(dir string) bool { return has(dir, ".git") }) {
		return "", err
	}
	return fmt.Sprintf("in %s, git now ignores Agent Drive's keys, controlplane and %s; if you keep your own files there, edit %s",
		dir, strings.Join(names, ", "), filepath.Join(dir, ".gitignore")), nil
}
