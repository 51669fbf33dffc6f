// Package datadir recognizes the data directories of all releases. They hold the cluster's keys, and
// the default, ./data, is often inside a project. So git, copies and builds must leave them out.
package datadir

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// LeftOut follows a path in a warning.
const LeftOut = "belongs to a data directory of Agent Drive, which holds keys, and was left out"

// signatures has the names that each kind of data directory has had since the first release.
var signatures = [][]string{
	{"mounter", "mounts", "run", "logs"},            // of `up`, a mount or a control plane
	{"cluster.key", "cluster.json", "metaserver-1"}, // of `up`, also in a copy that lacks the empty directories
	{"cluster.key", "identity.json"},                // of one server
}

// Matches reports whether a directory is a data directory. has reports whether the directory has a name.
func Matches(has func(name string) bool) bool {
	return slices.ContainsFunc(signatures, func(names []string) bool {
		return !slices.ContainsFunc(names, func(name string) bool { return !has(name) })
	})
}

// Is is Matches for a local directory.
func Is(dir string) bool { return Matches(func(name string) bool { return has(dir, name) }) }

func has(dir, name string) bool {
	_, err := os.Lstat(filepath.Join(dir, name))
	return err == nil
}

// Contains reports whether a local path is a data directory or lies among the product's files in one, once its symbolic
// links are followed. For example, data/controlplane/key does, and data/train.csv does not. The path need not exist.
func Contains(name string) bool {
	if !filepath.IsAbs(name) {
		dir, _ := os.Getwd()
		name = dir + "/" + name // Join would resolve ".." before the links
	}
	real := resolve(name)
	return Is(real) || atOrAbove(real, func(path string) bool {
		dir := filepath.Dir(path)
		return Is(dir) && (has(dir, "identity.json") || isOwnName(filepath.Base(path)))
	})
}

// resolve follows the links in the part of an absolute path that exists.
func resolve(name string) string {
	real, err := filepath.EvalSymlinks(name)
	if parent, base := filepath.Split(strings.TrimRight(name, "/")); err != nil && parent != "" {
		return filepath.Join(resolve(parent), base)
	}
	return real
}

func isOwnName(name string) bool {
	return slices.ContainsFunc(slices.Concat(privateNames, commonNames), func(pattern string) bool {
		matches, _ := filepath.Match(strings.TrimSuffix(pattern, "/"), name) // the patterns are well-formed
		return matches
	})
}

// atOrAbove reports whether match holds for an absolute path, or for a directory above that path.
func atOrAbove(name string, match func(string) bool) bool {
	return match(name) || name != filepath.Dir(name) && atOrAbove(filepath.Dir(name), match)
}
