package gitbranch

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"strings"

	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/internal/errs"
)

// clone runs the user's git in the user's repository.
type clone struct {
	dir string
	env []string
}

// run returns the output of a command without its last line end.
func (c clone) run(ctx context.Context, args ...string) (string, error) {
	return c.runWith(ctx, nil, args...)
}

func (c clone) runWith(ctx context.Context, input io.Reader, args ...string) (string, error) {
	var stderr bytes.Buffer
	git := exec.CommandContext(ctx, "git", args...)
	git.Dir, git.Env, git.Stdin, git.Stderr = c.dir, c.env, input, &stderr
	out, err := git.Output()
	if errors.Is(err, exec.ErrNotFound) {
		err = errs.E("", errs.NotExist, "git is not installed", nil).WithHint("install git, or add it to PATH")
	} else if err != nil && ctx.Err() != nil {
		err = ctx.Err()
	} else if err != nil {
		said := strings.Join(strings.Fields(stderr.String()), " ")
		err = fmt.Errorf("git %s: %s (%w)", args[0], display.QuotePath(said), err)
	}
	return strings.TrimSuffix(string(out), "\n"), err
}

// answer is run for a command that says no with the exit code 1.
func (c clone) answer(ctx context.Context, args ...string) (out string, yes bool, _ error) {
	out, err := c.run(ctx, args...)
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == 1 {
		return out, false, nil
	}
	return out, err == nil, err
}

// resolve returns the object that a revision names, or "".
func (c clone) resolve(ctx context.Context, revision string) (string, error) {
	id, _, err := c.answer(ctx, "rev-parse", "--quiet", "--verify", revision)
	return id, err
}

func (c clone) isAncestor(ctx context.Context, old, commit string) (bool, error) {
	_, yes, err := c.answer(ctx, "merge-base", "--is-ancestor", old, commit)
	return yes, err
}

// commit makes a commit as the user, or as Agent Drive if git does not know the user.
func (c clone) commit(ctx context.Context, tree, message string, parents ...string) (string, error) {
	args := []string{"commit-tree", "-m", message, tree}
	for _, parent := range parents {
		args = append(args, "-p", parent)
	}
	if _, err := c.run(ctx, "var", "GIT_COMMITTER_IDENT"); err != nil {
		args = append([]string{"-c", "user.name=Agent Drive", "-c", "user.email=agentdrive@localhost"}, args...)
	}
	return c.run(ctx, args...)
}
