package cli

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"

	"agentdrive/cmd/internal/cluster"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/errs"
)

// StateDir returns the user's state directory, which has the node that `try` starts and the records of its projects.
func (in *Input) StateDir() (string, error) { return in.UserDir("XDG_STATE_HOME", ".local/state") }

// selectsCluster reports whether a flag, its variable or ./data names a cluster.
func (in *Input) selectsCluster() bool {
	return HasCluster(in.Data) || in.Servers != nil || slices.ContainsFunc([]string{"data", "servers", "proxy", "key", "token-file"}, in.isSet)
}

// isSet reports whether a flag or its variable is given.
func (in *Input) isSet(flag string) bool {
	return slices.ContainsFunc(in.Flags, func(f *FlagValue) bool { return f.Name == flag && (f.FromEnv || len(f.Texts) > 0) })
}

// ChooseOwnNode makes the user's own node the data directory of a command that has no other
// cluster and no account. Unless create is set, that node must exist.
func (in *Input) ChooseOwnNode(create bool) error {
	if in.Data != DefaultData || in.selectsCluster() {
		return nil
	}
	state, err := in.StateDir()
	dir := filepath.Join(state, "data")
	if !create && (err != nil || !HasCluster(dir)) {
		return nil
	}
	if account, broken := in.UserAccount(); account != nil || broken != nil { // the command reports a broken login
		return nil
	}
	if err == nil {
		in.Data, in.OwnNode = dir, true
	}
	return err
}

// StartOwnNode starts the user's own node if the command uses that node, and it does not run.
func (in *Input) StartOwnNode() error {
	if !in.OwnNode {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(in.Data), 0o700); err != nil {
		return errs.E("", errs.IO, "", err).WithHint("choose another state directory with XDG_STATE_HOME")
	}
	starting, err := lockfile.Block(in.Data+".lock", os.O_RDWR|os.O_CREATE)
	if err != nil {
		return errs.E("", errs.IO, "", err)
	}
	defer starting.Close()
	if _, running, err := lockfile.Held(cluster.Dir(in.Data).Lock()); running || err != nil {
		return err
	}
	args := []string{"up", "--detach", "--data", in.Data}
	if !HasCluster(in.Data) { // the node saves this setting
		args = append(args, "--no-controlplane")
	}
	return in.RunSelf(context.Background(), args...) // `up` has a timeout
}

// RunSelf runs another command of this program, without its result. That command prints its own notes and errors.
func (in *Input) RunSelf(ctx context.Context, args ...string) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env, cmd.Stderr = in.Env, in.Stderr
	if in.JSON {
		cmd.Env = append(slices.Clone(in.Env), in.JSONFlag().Env()+"=true")
	}
	err = cmd.Run()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() > 0 {
		return Exited(exit.ExitCode())
	}
	return err
}
