// Package forkpaths finds the absolute paths in a fork that lead out of its mount. A Python virtual
// environment and a git worktree store the path at which they were made. If a fork is mounted
// beside its parent, an install or a commit in the fork then changes the parent.
//
// This package is not a supported API.
package forkpaths

import (
	"fmt"
	"path"
	"regexp"
	"strings"
)

// Files reads the fork. Paths start with a slash at the mount's root. Both methods return nothing after an error.
type Files interface {
	// Directories returns the names of at most limit subdirectories.
	Directories(dir string, limit int) []string
	// Text returns the start of a regular file.
	Text(name string) string
}

// These limits keep the search short. It also looks only at the root and at the directories in it.
const (
	maxDirectories = 64
	maxWorktrees   = 8
)

// Finding is a virtual environment or a worktree whose paths lead out of the mount.
type Finding struct {
	kind, harm string
	dir        string // from the mount's root
	madeAt     string // the absolute path that stands for the mount's root, or "" if that is unknown
}

// Warning describes the finding for a fork that is mounted on mountDir.
func (f Finding) Warning(mountDir string) string {
	text := fmt.Sprintf("the %s %q has absolute paths that lead out of this mount", f.kind, path.Join(mountDir, f.dir))
	if f.madeAt == "" {
		return text + "; create it again"
	}
	return fmt.Sprintf("%s, so %s there can change the parent; mount the fork at the parent's path %q, in a sandbox or as `agentdrive try` does, or create the %s again",
		text, f.harm, f.madeAt, f.kind)
}

// Find searches a fork that is mounted on the clean, absolute path mountDir.
func Find(files Files, mountDir string) (found []Finding) {
	s := search{files, mountDir}
	found = s.inProject("/")
	for _, name := range files.Directories("/", maxDirectories) {
		if name != ".git" && name != "node_modules" && name != ".venv" && name != "venv" {
			found = append(append(found, s.venv("/"+name)...), s.inProject("/"+name)...)
		}
	}
	return found
}

type search struct {
	Files
	mountDir string
}

func (s search) inProject(dir string) []Finding {
	found := append(s.venv(path.Join(dir, ".venv")), s.venv(path.Join(dir, "venv"))...)
	records := path.Join(dir, ".git/worktrees")
	for _, name := range s.Directories(records, maxWorktrees) {
		found = append(found, s.worktree(path.Join(records, name))...)
	}
	return found
}

func (s search) leadsOut(target string) bool {
	return path.IsAbs(target) && !strings.HasPrefix(path.Clean(target)+"/", strings.TrimSuffix(s.mountDir, "/")+"/")
}

// rootOf returns the path at which the drive was mounted when its file name had the absolute path target, or "".
func rootOf(target, name string) string {
	if root, found := strings.CutSuffix(path.Clean(target), name); found {
		return path.Clean("/" + root)
	}
	return ""
}

// venvPath matches the line of an activation script in which venv, virtualenv and uv store an absolute path.
var venvPath = regexp.MustCompile(`(?m)^\s*(?:export )?VIRTUAL_ENV=["']?(/.*?)["']?\r?$`)

func (s search) venv(dir string) []Finding {
	m := venvPath.FindStringSubmatch(s.Text(dir + "/bin/activate"))
	if m == nil || !s.leadsOut(m[1]) {
		return nil
	}
	return []Finding{{"venv", "an install", dir, rootOf(m[1], dir)}}
}

// worktree takes a repository's record of a worktree. The record has the absolute path of the worktree's
// file .git, and that file has the absolute path of the record. A worktree outside the drive is no finding.
func (s search) worktree(record string) []Finding {
	link := strings.TrimSpace(s.Text(record + "/gitdir"))
	if !s.leadsOut(link) {
		return nil
	}
	for i := range len(link) { // any tail of link may be the path in the drive
		if link[i] != '/' {
			continue
		}
		target, isLink := strings.CutPrefix(strings.TrimSpace(s.Text(link[i:])), "gitdir: ")
		if isLink && s.leadsOut(target) && rootOf(target, record) != "" {
			return []Finding{{"git worktree", "a commit", path.Dir(link[i:]), rootOf(target, record)}}
		}
	}
	return nil
}
