// Package inuse keeps commands from replacing files that programs have locked or open for writing.
package inuse

import (
	"context"
	"strings"
	"sync"

	"agentdrive/cmd/internal/cli"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// ForceFlag is the --force that skips the check.
func ForceFlag(force *bool) cli.Flag {
	return cli.Flag{
		Name: "force", To: cli.BoolVar(force), NoEnv: true,
		Help: "also replace and remove files that programs have locked or open for writing, which can corrupt them",
	}
}

// WarnUnchecked names the mounts and servers that are too old for the check.
func WarnUnchecked(a *cli.App, who ...string) {
	if len(who) > 0 {
		a.Note("agentdrive: warning: a program that has a changed file open for writing can undo this, and these are too old to say:\n  %s",
			strings.Join(who, "\n  "))
	}
}

// Checker returns a filerestore.Job.CheckUnused that warns once of all that it cannot check.
func Checker(a *cli.App, mc *metaclient.Client, drive string) func(context.Context, []meta.ReplacedFile) error {
	var mu sync.Mutex // guards d, warned and the warnings
	var d meta.DriveInfo
	warned := map[string]bool{}
	find := func(ctx context.Context) (_ meta.DriveInfo, err error) {
		mu.Lock()
		defer mu.Unlock()
		if d.ID == 0 {
			err = mc.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: drive}, &d)
		}
		return d, err
	}
	return func(ctx context.Context, files []meta.ReplacedFile) error {
		d, err := find(ctx)
		if err != nil {
			return err
		}
		unchecked, err := mc.CheckUnused(ctx, d, files)
		if errs.Is(err, errs.Unsupported) {
			unchecked, err = []string{"the metadata leader"}, nil
		}
		mu.Lock()
		defer mu.Unlock()
		for _, who := range unchecked {
			if !warned[who] {
				warned[who] = true
				WarnUnchecked(a, who)
			}
		}
		return err
	}
}
