//go:build linux

package trycmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"golang.org/x/sys/unix"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

// unmountWait is how long the session of a mount that has just been detached may take to end.
const unmountWait = 5 * time.Second

// listedFork is one fork in the JSON output.
type listedFork struct {
	fork    fork
	Name    string    `json:"name"`
	Project string    `json:"project"`
	State   string    `json:"state"`
	Used    time.Time `json:"used"`
	Command string    `json:"command"`
}

func (o *options) manage(ctx context.Context, a *cli.App, in *cli.Input) error {
	if err := in.ChooseOwnNode(true); err != nil {
		return err
	}
	if in.OwnNode && !cli.HasCluster(in.Data) {
		return errs.E("", errs.NotExist, "there are no forks, because `try` has not run yet", nil)
	}
	return withInstallation(a, in, func(i *installation) error {
		forks, err := o.selectForks(ctx, i)
		if err != nil {
			return err
		} else if o.remove {
			return o.removeAll(ctx, i, forks)
		}
		var rows [][]string
		for _, f := range forks {
			rows = append(rows, []string{f.Name, f.State, humanize.Time(f.Used), f.Project, fmt.Sprintf("%.60s", f.Command)})
		}
		return a.Result(map[string][]listedFork{"forks": display.OrEmpty(forks)}, "%s", display.Table("FORK\tSTATE\tUSED\tPROJECT\tCOMMAND", rows))
	})
}

// selectForks returns the forks that the flags and arguments choose.
func (o *options) selectForks(ctx context.Context, i *installation) (forks []listedFork, _ error) {
	projects, err := o.selectProjects(ctx, i)
	if err != nil {
		return nil, err
	}
	for _, p := range projects {
		own, err := p.forks(ctx)
		if err != nil {
			return nil, err
		}
		forks = append(forks, own...)
	}
	isNamed := func(f listedFork, name string) bool { return f.fork.forkNamed(name).name == f.Name }
	for _, name := range i.in.Args {
		if !slices.ContainsFunc(forks, func(f listedFork) bool { return isNamed(f, name) }) {
			return nil, errs.E("", errs.NotExist, fmt.Sprintf("there is no fork %q, so nothing was removed", name), nil).
				WithHint("`agentdrive try --list` has the names; flags go before them")
		}
	}
	return slices.DeleteFunc(forks, func(f listedFork) bool {
		return len(i.in.Args) > 0 && !slices.ContainsFunc(i.in.Args, func(name string) bool { return isNamed(f, name) }) || o.olderThan > 0 && time.Since(f.Used) < o.olderThan
	}), nil
}

func (o *options) selectProjects(ctx context.Context, i *installation) ([]*project, error) {
	ctx, cancel := i.step(ctx)
	defer cancel()
	if o.all {
		return i.projects(ctx)
	}
	c, err := findCheckout(i.a.Env)
	if err != nil {
		return nil, err
	}
	p, err := i.load(ctx, i.projectDir(c.top))
	if err == nil && p.Drive == "" {
		err = errs.E("", errs.NotExist, fmt.Sprintf("`try` has no drive for %q", c.top), nil).WithHint("change to the project's directory, or add --all")
	}
	return []*project{p}, err
}

// forks returns the forks of the project's drive in which `try` has run, oldest first.
func (p *project) forks(ctx context.Context) (forks []listedFork, _ error) {
	step, cancel := p.step(ctx)
	defer cancel()
	history, err := p.mc.History(step, p.Drive, false)
	if err != nil {
		return nil, err
	}
	for _, name := range history.Forks {
		f := fork{p, name}
		info, err := os.Stat(f.lockFile())
		if err != nil {
			continue
		}
		command, _ := os.ReadFile(f.lockFile()) // it is only shown
		idle, err := f.lock(unix.LOCK_EX)
		state := stateRunning
		if idle != nil {
			_ = idle.Close()
			state, err = f.state(ctx, p.checkout())
		}
		if err != nil {
			return nil, err
		}
		forks = append(forks, listedFork{f, name, p.Path, state, info.ModTime().UTC(), string(command)})
	}
	return forks, nil
}

// removeAll goes on after a fork that stays. That is an error, unless the fork is running and was not named.
func (o *options) removeAll(ctx context.Context, i *installation, forks []listedFork) error {
	removed, code := []string{}, cli.ExitDone
	for _, f := range forks {
		if f.State == stateRunning && len(i.in.Args) == 0 {
			i.a.Note("agentdrive: fork %s is running, and stays", f.Name)
		} else if err := f.fork.remove(ctx, o.force); err != nil {
			cli.PrintError(i.a.Stderr, err, i.a.JSON)
			code = cli.ExitCode(err)
		} else {
			removed = append(removed, f.Name)
		}
	}
	text := strings.TrimSuffix("removed "+display.Plural(uint64(len(removed)), "fork")+": "+strings.Join(removed, ", "), ": ")
	if err := i.a.Result(map[string][]string{"removed": removed}, "%s", text); err != nil || code == cli.ExitDone {
		return err
	}
	return cli.Exited(code)
}

// remove keeps the lock file, because a command that has opened that file could otherwise lock it beside a new one.
func (f fork) remove(ctx context.Context, force bool) error {
	ctx, cancel := f.step(ctx)
	defer cancel()
	idle, err := f.lock(unix.LOCK_EX)
	if idle == nil {
		return errors.Join(err, errs.E("", errs.Busy, "a command is running in fork "+f.name, nil).WithHint("end that command first"))
	}
	defer idle.Close()
	if err := f.unmount(ctx); err != nil { // a killed `try` has left the mount
		return err
	}
	if !force {
		if err := f.saveBeforeRemoval(ctx, f.checkout()); err != nil {
			return errs.E("", errs.Refused, "fork "+f.name+" stays", err).
				WithHint("copy what you need with `agentdrive cp -r " + f.name + ":/PATH DIRECTORY`, and then add --force")
		}
	}
	for began := time.Now(); ; {
		err := f.cluster.DeleteDrive(ctx, f.name, force)
		if !errs.Is(err, errs.Busy) {
			return err
		} else if time.Since(began) > unmountWait || retry.Sleep(ctx, 50*time.Millisecond) != nil {
			return errs.E("", errs.Busy, "fork "+f.name+" is still mounted", nil).WithHint("end the processes that its command has left behind, or add --force")
		}
	}
}
