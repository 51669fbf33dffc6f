//go:build linux

package drivecmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/drivepath"
	"agentdrive/cmd/internal/cli/internal/meter"
	"agentdrive/fuseclient/pathfs"
	"agentdrive/fuseclient/transfer"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/metaserver/push"
)

type pushOptions struct {
	in                        *cli.Input
	path                      string
	exclude                   []string
	gitignore, delete, dryRun bool
	profile, sse, kmsKey      string
	anyOrder, unconditional   bool
}

func drivePushCommand(in *cli.Input) *cli.Command {
	o := &pushOptions{in: in}
	return &cli.Command{
		Name: "drive push", Run: withProgress(o.run), Summary: "upload the changes of a fork to the bucket that its parent mirrors",
		Help: `Uploads the files that the fork has added (A) or modified (M), as they were when the command started.
Only --delete deletes (D) the objects of removed and renamed files. The command names what S3 cannot hold,
such as symbolic links. Files arrive in the order in which they were written, and deletions come last.

An object that somebody else has changed since the fork was made or last updated is a conflict. The command
then uploads nothing, and exits with 1. A push is not atomic: after an interruption, repeat it to continue.`,
		Args: []cli.Arg{{Name: "FORK", Help: "a fork of an imported drive"}},
		Flags: in.AdminFlags(
			cli.Flag{Name: "delete", To: cli.BoolVar(&o.delete), NoEnv: true, Help: "delete the objects of files that the fork has removed"},
			cli.Flag{Name: "dry-run", To: cli.BoolVar(&o.dryRun), NoEnv: true, Help: "report the changes and conflicts without writing to the bucket"},
			cli.Flag{Name: "path", To: cli.StringVar(&o.path), Value: "PATH", NoEnv: true, Help: "push only this file or directory"},
			excludeFlag(&o.exclude),
			cli.Flag{Name: "gitignore", To: cli.BoolVar(&o.gitignore), NoEnv: true, Help: "leave out what the fork's .gitignore files match"},
			cli.Flag{Name: "profile", To: cli.StringVar(&o.profile), Value: "NAME", NoEnv: true, Help: "AWS profile to write with, instead of the drive's credentials"},
			cli.Flag{Name: "sse", To: cli.ChoiceVar(&o.sse, "AES256", "aws:kms", "aws:kms:dsse"), Value: "KIND", NoEnv: true, Help: "least server-side encryption of the uploads: AES256, aws:kms or aws:kms:dsse"},
			cli.Flag{Name: "sse-kms-key-id", To: cli.StringVar(&o.kmsKey), Value: "KEY", NoEnv: true, Help: "encrypt all uploads with this KMS key"},
			cli.Flag{Name: "any-order", To: cli.BoolVar(&o.anyOrder), NoEnv: true, Help: "upload 16 files at once; a marker such as _SUCCESS can then arrive before its data"},
			cli.Flag{Name: "risk-lost-updates", To: cli.BoolVar(&o.unconditional), NoEnv: true, Help: "write without conditions, for stores that lack them; can overwrite a change made at the same moment"},
			progressTimeoutFlag(in),
		),
		Examples: []cli.Example{
			{Line: "agentdrive drive push try-1 --dry-run"},
			{Line: "agentdrive drive push try-1 --path /results"},
			{Line: "agentdrive drive push try-1 --delete --exclude __pycache__"},
		},
	}
}

func (o *pushOptions) run(ctx context.Context, a *cli.App, mc *metaclient.Client, args []string) error {
	if _, err := cli.Servers(o.in); err != nil { // refuses an API key
		return err
	}
	if o.sse == "AES256" && o.kmsKey != "" {
		return errs.E("", errs.Usage, "--sse AES256 takes no KMS key", nil).WithHint("use --sse aws:kms")
	}
	job := &push.Job{
		Meta: mc, Fork: args[0], Delete: o.delete, DryRun: o.dryRun,
		Profile: o.profile, Encryption: o.sse, KMSKey: o.kmsKey, AnyOrder: o.anyOrder, Unconditional: o.unconditional,
		Filter: meta.DiffCall{Path: meta.RawPath(o.path), Exclude: meta.PatternsOf(o.exclude), Gitignore: o.gitignore},
		WithFiles: func(ctx context.Context, snapshot string, use func(push.Files) error) error {
			session, _, err := drivepath.Resolve(ctx, a, o.in, snapshot+":/", meta.ReadOnly)
			if err != nil {
				return err
			}
			session.Dir, session.NeedsData = "(push)", true
			return drivepath.WithDrive(ctx, a, o.in, session, func(d transfer.Drive) error { return use(pushedFiles{d}) })
		},
	}
	stop := showPushProgress(ctx, a, &job.Progress, o.anyOrder)
	r, err := job.Run(ctx)
	stop()
	for _, warning := range r.Warnings {
		a.Note("agentdrive: warning: %s", warning)
	}
	switch {
	case err != nil && ctx.Err() == context.DeadlineExceeded:
		err = errs.E("", errs.Timeout, "the push has made no progress", nil).WithHint("repeat the command to continue")
	case err != nil && ctx.Err() != nil:
		err = errs.E("", errs.Canceled, "the push was interrupted", nil).WithHint("repeat the command to continue")
	}
	if err != nil && len(r.Changes) == 0 {
		return err
	}
	lines, stopped := o.describe(r, job.Fork, err == nil)
	return cmp.Or(a.Result(r, "%s", strings.Join(lines, "\n")), err, stopped)
}

// describe returns the output, and an error if conflicts or refused files have stopped the push.
func (o *pushOptions) describe(r push.Result, fork string, finished bool) (lines []string, _ error) {
	count, done, bytes := map[push.Action]uint64{}, uint64(0), uint64(0)
	for _, c := range r.Changes {
		count[c.Action]++
		mark, writes := map[push.Action]string{push.Create: "A", push.Replace: "M", push.Delete: "D"}[c.Action]
		switch {
		case writes && (c.Done || o.dryRun):
			lines, done, bytes = append(lines, mark+" "+display.QuotePath(c.Path)), done+1, bytes+c.Size
		case c.Action == push.Keep:
			lines = append(lines, "kept: "+display.QuotePath(c.Path)+" (removed in the fork; --delete deletes the object)")
		case !writes:
			label := map[push.Action]string{push.Skip: "not stored", push.Conflict: "conflict", push.Refuse: "refused"}[c.Action]
			lines = append(lines, fmt.Sprintf("%s: %s (%s)", label, display.QuotePath(c.Path), c.Reason))
		}
	}
	outcome := "the bucket is unchanged"
	if done > 0 && !o.dryRun {
		outcome = "it has changed " + display.Plural(done, "object")
	}
	switch {
	case count[push.Conflict] > 0:
		return lines, errs.E("", errs.Other, "the push has conflicts; "+outcome, nil).
			WithHint(fmt.Sprintf("run `agentdrive drive refresh` for the parent and `agentdrive drive update %s`, and push again", fork))
	case count[push.Refuse] > 0:
		return lines, errs.E("", errs.Other, "some changes cannot be pushed; "+outcome, nil).WithHint("correct them in the fork, or leave them out with --exclude")
	case !finished:
		return lines, nil
	case done == 0:
		return append(lines, "nothing to push to "+r.Location), nil
	}
	verb := "pushed"
	if o.dryRun {
		verb = "would push"
	}
	return append(lines, fmt.Sprintf("%s %s to %s: %d added, %d modified, %d deleted (%s)",
		verb, fork, r.Location, count[push.Create], count[push.Replace], count[push.Delete], display.Size(bytes))), nil
}

// showPushProgress reports the progress until stop is called, and starts --timeout again while the push advances.
func showPushProgress(ctx context.Context, a *cli.App, p *push.Progress, anyOrder bool) (stop func()) {
	const logPause = 5 * time.Second // between lines, if the output is not a terminal
	limit := limitOf(ctx)
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		began, logged, lastWork, shown := time.Now(), time.Now(), int64(0), false
		for retry.Sleep(ctx, min(progressPause, limit.patience/4)) == nil {
			if work := p.Paths.Load() + p.Compared.Load() + p.Checked.Load() + p.BytesRead.Load() + p.Written.Load() + p.BytesStored.Load(); work != lastWork {
				lastWork = work
				limit.extend()
			}
			text := fmt.Sprintf("compared %d of %d paths, %s", p.Compared.Load(), p.Paths.Load(), display.Size(uint64(p.BytesRead.Load())))
			if writes := p.Writes.Load(); writes > 0 {
				total := p.Bytes.Load()
				text = fmt.Sprintf("pushed %d of %d changes, %s of %s", p.Written.Load(), writes, display.Size(uint64(min(p.BytesStored.Load(), total))), display.Size(uint64(total)))
				if writes > 1 && !anyOrder {
					text += ", one by one (see --any-order)"
				}
			}
			if a.Terminal && !a.JSON && time.Since(began) >= progressDelay {
				fmt.Fprint(a.Stderr, meter.EraseLine+text)
				shown = true
			} else if time.Since(logged) >= logPause {
				logged = time.Now()
				a.Note("%s", text)
			}
		}
		if shown {
			fmt.Fprint(a.Stderr, meter.EraseLine)
		}
	})
	return func() {
		cancel()
		wg.Wait()
	}
}

// pushedFiles implements push.Files.
type pushedFiles struct{ drive transfer.Drive }

func (f pushedFiles) Open(ctx context.Context, path string, offset, size int64) (io.ReadCloser, error) {
	tree := f.drive.Tree()
	attr, err := tree.Resolve(ctx, path)
	if err != nil {
		tree.Release()
		return nil, err
	}
	return heldReader{pathfs.NewReader(ctx, tree.Open(attr.Ino), uint64(offset), uint64(size)), tree}, nil
}

// heldReader releases its file when it is closed.
type heldReader struct {
	*pathfs.Reader
	tree *pathfs.Tree
}

func (r heldReader) Close() error {
	defer r.tree.Release()
	return r.Reader.Close()
}
