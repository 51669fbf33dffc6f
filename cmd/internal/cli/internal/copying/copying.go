// Package copying sets up and runs the copies of `cp` and `try`.
package copying

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/meter"
	"agentdrive/fuseclient/transfer"
	"agentdrive/internal/retry"
)

// Prepare gives a job the user's cache, and the patterns that the user's git ignores in source.
func Prepare(ctx context.Context, a *cli.App, in *cli.Input, job *transfer.Job, source string) (err error) {
	if dir, err := in.UserDir("XDG_CACHE_HOME", ".cache"); err == nil {
		job.CacheFile = filepath.Join(dir, "equal-files")
	}
	if job.Gitignore {
		job.GlobalIgnore, err = GlobalGitIgnore(ctx, a, in, source)
	}
	return err
}

// GlobalGitIgnore returns the text of core.excludesFile. `git config` runs no program that a repository names.
func GlobalGitIgnore(ctx context.Context, a *cli.App, in *cli.Input, source string) (string, error) {
	git := exec.CommandContext(ctx, "git", "config", "--path", "core.excludesFile")
	git.Env = a.Env
	if info, err := os.Stat(source); err == nil && info.IsDir() {
		git.Dir = source
	}
	out, unset := git.Output()
	name := strings.TrimSuffix(string(out), "\n")
	if dir, err := in.UserDir("XDG_CONFIG_HOME", ".config"); unset != nil && err == nil {
		name = filepath.Join(filepath.Dir(dir), "git", "ignore")
	} else if name != "" && !filepath.IsAbs(name) {
		name = filepath.Join(git.Dir, name)
	}
	if info, err := os.Stat(name); err != nil || !info.Mode().IsRegular() { // git goes on too
		return "", nil
	}
	text, err := os.ReadFile(name)
	return string(text), err
}

// ShowProgress shows the progress until stop is called.
func ShowProgress(ctx context.Context, a *cli.App, job *transfer.Job) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var total atomic.Int64
	var running sync.WaitGroup
	running.Go(func() { total.Store(job.Size(ctx)) })
	running.Go(func() {
		for began := time.Now(); retry.Sleep(ctx, 200*time.Millisecond) == nil; {
			fmt.Fprint(a.Stderr, meter.EraseLine, meter.Text(job.Done.Load(), total.Load(), time.Since(began)))
		}
		fmt.Fprint(a.Stderr, meter.EraseLine)
	})
	return func() {
		cancel()
		running.Wait()
	}
}
