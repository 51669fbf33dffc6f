package cli

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"agentdrive/cmd/internal/transfer"
	"agentdrive/fuseclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
)

type cpOptions struct{ recursive bool }

func cpCommand(in *Input) *Command {
	o := new(cpOptions)
	return &Command{
		Name: "cp", Run: o.run, Summary: "copy files to or from a drive, without a mount",
		Help: `One of SRC and DST is a local path, and the other is DRIVE:/PATH. With -r, the contents of SRC go into DST,
whether or not that exists. A file goes into DST if that is a directory or ends in a slash.

Keeps modes, modification times, links and holes, and skips files whose size and time are unchanged. Repeat the
command to continue an interrupted copy. When it succeeds, the copy is durable.`,
		Args: []Arg{
			{Name: "SRC", Help: "local path, DRIVE:/PATH or DRIVE@SNAPSHOT:/PATH"},
			{Name: "DST", Help: "DRIVE:/PATH or local path; missing directories are created"},
		},
		Flags:    append(in.drivePathFlags(), Flag{Name: "recursive", Short: "r", To: boolVar(&o.recursive), NoEnv: true, Help: "copy a directory"}),
		Examples: []Example{{"agentdrive cp -r ./dataset demo:/dataset", ""}, {"agentdrive cp demo@monday:/out/report.pdf .", ""}},
	}
}

// copyResult is the answer of `cp`.
type copyResult struct {
	Copied  int64 `json:"copied"`
	Skipped int64 `json:"skipped"`
	Failed  int64 `json:"failed"`
	Bytes   int64 `json:"bytes"`
}

func (o *cpOptions) run(ctx context.Context, a *App, in *Input) error {
	job := &transfer.Job{
		From: transfer.Local{}, To: transfer.Local{}, Src: in.Args[0], Dst: in.Args[1], Recursive: o.recursive, OnError: a.reportFile,
	}
	if isDrivePath(job.Src) == isDrivePath(job.Dst) || job.Src == "" || job.Dst == "" {
		return usage("one of SRC and DST must be DRIVE:/PATH, and the other a local path").WithHint("write a local name that has a colon as ./NAME")
	}
	if job.Src == "-" || job.Dst == "-" {
		return usage("cp does not use standard input or output").WithHint("write a file of that name as ./-")
	}
	side, arg, mode := &job.From, &job.Src, meta.ReadOnly
	if isDrivePath(job.Dst) {
		side, arg, mode = &job.To, &job.Dst, meta.ReadWrite
	}
	c, name, err := a.drivePath(in, *arg, mode)
	if err != nil {
		return err
	}
	c.Dir, c.NeedsData = "(cp)", true
	err = a.WithSession(ctx, c, func(client *fuseclient.Client) error {
		*side, *arg = transfer.Drive{Client: client, Subtree: c.Path}, name
		if a.Terminal && !a.json {
			defer a.showCopy(ctx, job)()
		}
		return job.Run(ctx)
	})
	r := copyResult{job.Copied.Load(), job.Skipped.Load(), job.Failed.Load(), job.Bytes.Load()}
	switch {
	case err != nil && ctx.Err() != nil:
		return errs.E("", errs.Canceled, "the copy was interrupted", nil).WithHint("repeat the command to continue")
	case err != nil && !errors.Is(err, transfer.ErrIncomplete):
		return a.explain(in, err)
	}
	return errors.Join(err, a.result(r, "%d copied (%s), %d unchanged, %d failed", r.Copied, size(uint64(r.Bytes)), r.Skipped, r.Failed))
}

const eraseLine = "\r\x1b[K"

func (a *App) reportFile(path string, err error) {
	if a.Terminal && !a.json {
		fmt.Fprint(a.Stderr, eraseLine)
	}
	printError(a.Stderr, errs.E("", errs.Other, quotePath(path), err), a.json)
}

// showCopy shows the progress until stop is called.
func (a *App) showCopy(ctx context.Context, job *transfer.Job) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var total atomic.Int64
	var running sync.WaitGroup
	running.Go(func() { total.Store(job.Size(ctx)) })
	running.Go(func() {
		for began := time.Now(); retry.Sleep(ctx, 200*time.Millisecond) == nil; {
			fmt.Fprint(a.Stderr, eraseLine, progressText(job.Done.Load(), total.Load(), time.Since(began)))
		}
		fmt.Fprint(a.Stderr, eraseLine)
	})
	return func() {
		cancel()
		running.Wait()
	}
}

// progressText leaves out a total that is not known yet.
func progressText(done, total int64, elapsed time.Duration) string {
	text := size(uint64(done))
	if total > 0 {
		text += fmt.Sprintf(" of %s (%d %%)", size(uint64(total)), min(100*done/total, 100))
	}
	return fmt.Sprintf("%s, %s/s", text, size(uint64(float64(done)/elapsed.Seconds())))
}
