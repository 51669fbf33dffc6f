//go:build linux

package trycmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"agentdrive/cmd/internal/bindexec"
	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
)

// keepHistory is how long `drive log` and `drive undo` reach back in a fork.
const keepHistory = 7 * 24 * time.Hour

func (o *options) try(ctx context.Context, a *cli.App, in *cli.Input) error {
	if o.named && asDriveName(o.name) == "" {
		return cli.Usage("--name is %.40q, but needs a letter from a to z or a digit", o.name)
	}
	state, err := in.StateDir()
	if err != nil {
		return err
	}
	if err := os.MkdirAll(state, 0o700); err != nil {
		return errs.E("", errs.IO, "", err).WithHint("choose another state directory with XDG_STATE_HOME")
	}
	c, err := findCheckout(a.Env)
	if err != nil {
		return err
	}
	if err := c.check(ctx, in.Variable("HOME"), state); err != nil {
		return err
	}
	if err := in.ChooseOwnNode(true); err != nil {
		return err
	}
	var status syscall.WaitStatus
	err = withInstallation(a, in, func(i *installation) error {
		defer restartOwnNode(in)()
		f, used, err := o.prepare(ctx, i, c)
		if errs.Is(err, errs.NoSpace) && in.OwnNode {
			return errs.E("", errs.NoSpace, "", err).WithHint("make room on the disk of " + in.Data + ", or choose another disk with XDG_STATE_HOME")
		} else if err != nil {
			return err
		}
		status, err = f.run(ctx, c, used)
		return err
	})
	if status == 0 {
		return err
	} else if err != nil {
		cli.PrintError(a.Stderr, err, a.JSON)
	}
	return cli.Exited(bindexec.ExitCode(status))
}

// restartOwnNode starts the user's own node again if it ends, until stop is called. Without that, the command would wait for good.
func restartOwnNode(in *cli.Input) (stop func()) {
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		for wasGone := false; in.OwnNode && retry.Sleep(ctx, time.Second) == nil; {
			_, runs, _ := lockfile.Held(cluster.Dir(in.Data).Lock())
			if !runs && wasGone && in.StartOwnNode() != nil { // the pause lets `down` see that the node has ended
				return
			}
			wasGone = !runs
		}
	}()
	return stop
}

// prepare finds or creates the fork, and marks it as used. One command at a time does that for a project.
func (o *options) prepare(ctx context.Context, i *installation, c checkout) (f fork, used *os.File, err error) {
	dir := i.projectDir(c.top)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return f, nil, err
	}
	waiting := time.AfterFunc(2*time.Second, func() { i.a.Note("agentdrive: waiting for another `try`, which is copying the project") })
	lock, err := lockfile.Wait(ctx, filepath.Join(dir, "project.lock"))
	waiting.Stop()
	if err != nil {
		return f, nil, err
	}
	defer lock.Close()
	step, cancel := i.step(ctx)
	defer cancel()
	p, err := openProject(step, i, c)
	if err != nil {
		return f, nil, err
	}
	f = p.forkNamed(o.name)
	if !o.named {
		f = p.forkNamed(randomWord() + randomWord()[:2])
	}
	if len(f.name) > meta.MaxDriveName {
		return f, nil, cli.Usage("--name is too long: the fork's name %s has more than %d characters", f.name, meta.MaxDriveName)
	}
	if used, err = f.use(step, i.in.Args); err != nil {
		return f, nil, err
	}
	exists, err := f.exists(step)
	if err == nil && exists {
		i.a.Note("agentdrive: continuing in fork %s, which does not get later changes of your directory", f.name)
	} else if err == nil {
		err = f.create(ctx, c, o.includeIgnored)
	}
	if err != nil {
		return f, nil, errors.Join(err, used.Close())
	}
	return f, used, nil
}

// openProject creates the drive at the first use. Before that, it tries whether this host can run a command in a fork.
func openProject(ctx context.Context, i *installation, c checkout) (*project, error) {
	p, err := i.load(ctx, i.projectDir(c.top))
	if err != nil {
		return nil, err
	}
	if p.Drive != "" {
		if m, _, _ := procfs.MountAt(c.top); m.Type == mountd.FSType && strings.HasPrefix(m.Source, "agentdrive:"+p.Drive+"-") {
			return nil, errs.E("", errs.Refused, "this command already runs in a fork of the project", nil).WithHint("start another `try` from outside")
		}
		return p, nil
	}
	if err := bindexec.Check(p.dir); err != nil {
		return nil, err
	}
	p.Path = c.top
	return p, p.createDrive(ctx)
}

func (f fork) create(ctx context.Context, c checkout, includeIgnored bool) error {
	if c.hasBranch(ctx, f.branch()) {
		return errs.E("", errs.Exist, fmt.Sprintf("the branch %s is left from an earlier fork of this name", f.branch()), nil).
			WithHint("choose another --name, or delete the branch and any unmerged work on it with `git branch -D " + f.branch() + "`")
	}
	if err := f.upload(ctx, c, includeIgnored); err != nil {
		return err
	}
	ctx, cancel := f.step(ctx)
	defer cancel()
	if err := f.saveCommits(commits{Base: c.resolve(ctx, "HEAD")}); err != nil {
		return err
	}
	if _, err := f.mc.Fork(ctx, f.Drive, f.name); err != nil {
		return err
	}
	if err := f.mc.Timeline(f.name).SetKeep(ctx, keepHistory); err != nil {
		return err
	}
	f.a.Note("agentdrive: running in fork %s; only this project's directory is isolated", f.name)
	return nil
}

// run runs the user's command in the fork, and then saves its work, also if a signal has ended that command.
func (f fork) run(ctx context.Context, c checkout, used *os.File) (status syscall.WaitStatus, err error) {
	dir, err := f.mountPoint()
	if err == nil {
		err = f.mount(ctx, dir)
	}
	if err == nil {
		status, err = bindexec.Command{Source: dir, Target: c.top, Dir: c.workDir, Args: f.in.Args, Env: f.a.Env}.Run()
	}
	ctx, stop := signal.NotifyContext(context.WithoutCancel(ctx), os.Interrupt, syscall.SIGTERM)
	defer stop()
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) // as in `agentdrive try -- make 2>&1 | head`
	if err == nil {
		err = f.finish(ctx, c)
	}
	ctx, cancel := f.step(ctx)
	defer cancel()
	return status, errors.Join(err, f.release(ctx, used))
}
