package drivecmd

import (
	"context"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/drivepath"
	"agentdrive/cmd/internal/cli/internal/gitbranch"
)

func driveBranchCommand(in *cli.Input) *cli.Command {
	return &cli.Command{
		Name: "drive branch", Run: runBranch, Summary: "bring a fork's work into a git branch of the clone that you are in",
		Help: `The branch has the commits of the fork's HEAD. Its uncommitted work, without ignored files, becomes one more commit.
Your working tree, your index and your other branches stay as they are. Nothing from the fork's hooks or configuration runs.

Repeat the command to advance the branch. Commits that you have added to the branch stay on it.
A warning names each thing that a branch cannot carry, such as a submodule's changes or an LFS object.`,
		Args: []cli.Arg{
			{Name: "FORK", Help: "any drive or DRIVE@SNAPSHOT; add :/PATH if the repository is in a subdirectory"},
			{Name: "BRANCH", Optional: true, Help: "the default is agentdrive/FORK"},
		},
		Flags: drivepath.Flags(in),
		Examples: []cli.Example{
			{Line: "agentdrive drive branch try-1 && git merge agentdrive/try-1"}, {Line: "agentdrive drive branch work@monday:/app monday"},
		},
	}
}

func runBranch(ctx context.Context, a *cli.App, in *cli.Input) error {
	req := gitbranch.Request{Drive: in.Args[0]}
	if len(in.Args) > 1 {
		req.Branch = in.Args[1]
	}
	r, err := gitbranch.Update(ctx, a, in, req)
	if err != nil {
		return err
	}
	for _, text := range r.LeftOut {
		a.Note("agentdrive: warning: the branch lacks %s", text)
	}
	name, commits := display.QuotePath(r.Branch), display.Plural(uint64(r.Commits), "new commit")
	switch {
	case r.Created:
		return a.Result(r, "created branch %s with %s", name, commits)
	case r.Moved:
		return a.Result(r, "advanced branch %s by %s", name, commits)
	}
	return a.Result(r, "branch %s is up to date", name)
}
