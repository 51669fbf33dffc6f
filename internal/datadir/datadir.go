// Package datadir recognizes the data directories of all releases. They hold the cluster's keys, and
// the default, ./data, is often inside a project. So git, copies and builds must leave them out.
package datadir

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"agentdrive/internal/ignore"
)

// LeftOut follows the path of a data directory in a warning.
const LeftOut = "is a data directory of Agent Drive, which holds keys, and was left out"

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
func Is(dir string) bool {
	return Matches(func(name string) bool {
		_, err := os.Lstat(filepath.Join(dir, name))
		return err == nil
	})
}

const header = "# Agent Drive's data directory holds keys, which must stay out of git.\n"

// ownNames match what the product puts at the top of a data directory.
var ownNames = "/" + strings.Join(strings.Fields(`.gitignore cluster.* .cluster.* identity.json join.json settings.json builds.json supervisor.lock
	metaserver-*/ chunkserver-*/ cache/ controlplane/ csi/ images/ logs/ machines/ mounter/ mounts/ run/ sandboxes/ volumes/`), "\n/") + "\n"

// HideFromGit makes git ignore a data directory, through the .gitignore in that directory. If a user has other files
// there, as after "--data ." or in a project's own ./data, git ignores only the product's names.
func HideFromGit(dir string) error {
	file := filepath.Join(dir, ".gitignore")
	old, err := os.ReadFile(file)
	if strings.Contains(string(old), strings.TrimSpace(header)) {
		return nil
	} else if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	own, text := ignore.Rules{}.With("", ownNames), header+"*\n"
	isUsers := func(e fs.DirEntry) bool { return !own.Match("/"+e.Name(), true) }
	isServer := slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() == "identity.json" })
	if len(old) > 0 {
		text = "\n" + header + strings.TrimPrefix(ownNames, "/.gitignore\n")
	} else if !isServer && slices.ContainsFunc(entries, isUsers) {
		text = header + ownNames
	}
	f, err := os.OpenFile(file, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	return errors.Join(err, f.Close())
}
