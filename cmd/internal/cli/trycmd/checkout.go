//go:build linux

package trycmd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"agentdrive/cmd/internal/cli"
	"agentdrive/internal/errs"
)

// checkout is the user's own copy of a project.
type checkout struct {
	top, workDir string // without symbolic links
	isGit        bool
	env          []string
}

// findCheckout returns the repository that has the working directory, or else that directory.
func findCheckout(env []string) (checkout, error) {
	dir, err := unix.Getwd()
	if err != nil {
		return checkout{}, errs.E("", errs.NotExist, "the working directory", err)
	}
	for top := dir; top != "/"; top = filepath.Dir(top) {
		if _, err := os.Lstat(filepath.Join(top, ".git")); err == nil {
			return checkout{top, dir, true, env}, nil
		}
	}
	return checkout{dir, dir, false, env}, nil
}

// check refuses a project that a fork would not isolate, or that has the state directory inside.
func (c checkout) check(ctx context.Context, home, state string) error {
	for _, dir := range []string{home, state} {
		if real, err := filepath.EvalSymlinks(dir); err == nil && isWithin(real, c.top) {
			return errs.E("", errs.Refused, fmt.Sprintf("the project would be all of %q, which includes %q", c.top, real), nil).
				WithHint("change to the project's directory, and run `git init` there if it is no repository")
		}
	}
	if !c.isGit {
		return nil
	}
	out, err := c.git(ctx, "", "rev-parse", "--show-toplevel", "--absolute-git-dir")
	if err != nil {
		return err
	}
	top, gitDir, _ := strings.Cut(strings.TrimSuffix(out, "\n"), "\n")
	if top != c.top || gitDir != filepath.Join(c.top, ".git") {
		return errs.E("", errs.Refused, fmt.Sprintf("git keeps this repository in %q, so commits in a fork would change the original", gitDir), nil).
			WithHint("run the command in the main checkout instead of a worktree or submodule, and without GIT_DIR")
	}
	return nil
}

func isWithin(name, dir string) bool {
	rel, err := filepath.Rel(dir, name)
	return err == nil && filepath.IsLocal(rel)
}

// git runs the user's git at the top, and returns its output.
func (c checkout) git(ctx context.Context, input string, args ...string) (string, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, "git", append([]string{"--no-optional-locks"}, args...)...)
	cmd.Dir, cmd.Env, cmd.Stdin, cmd.Stderr = c.top, c.env, strings.NewReader(input), &stderr
	out, err := cmd.Output()
	if errors.Is(err, exec.ErrNotFound) {
		return "", cli.Usage("the project is a git repository, but git is not installed").WithHint("install the package git")
	} else if err != nil {
		return string(out), errs.E("", errs.Other, "git "+args[0]+": "+strings.TrimSpace(stderr.String()), err)
	}
	return string(out), nil
}

// ignoresAll reports whether git ignores each of these different paths.
func (c checkout) ignoresAll(ctx context.Context, paths []string) bool {
	ignored, err := c.git(ctx, strings.Join(paths, "\x00"), "check-ignore", "--stdin", "-z")
	return err == nil && strings.Count(ignored, "\x00") == len(paths)
}

// resolve returns the commit that a revision names, or "" if the checkout lacks that commit or is gone.
func (c checkout) resolve(ctx context.Context, revision string) string {
	if !c.isGit {
		return ""
	}
	commit, _ := c.git(ctx, "", "rev-parse", "--quiet", "--verify", revision+"^{commit}")
	return strings.TrimSpace(commit)
}

func (c checkout) hasBranch(ctx context.Context, name string) bool {
	return c.resolve(ctx, "refs/heads/"+name) != ""
}

func (c checkout) hasUncommittedWork(ctx context.Context) bool {
	changes, _ := c.git(ctx, "", "status", "--porcelain") // the answer only adds a note
	return changes != ""
}

func (c checkout) isAncestor(ctx context.Context, old, commit string) bool {
	_, err := c.git(ctx, "", "merge-base", "--is-ancestor", old, commit)
	return err == nil
}
