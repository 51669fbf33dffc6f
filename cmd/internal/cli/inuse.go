package cli

import (
	"context"
	"strings"
	"sync"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

func forceInUseFlag(force *bool) Flag {
	return Flag{
		Name: "force", To: boolVar(force), NoEnv: true,
		Help: "also replace and remove files that programs have locked or open for writing, which can corrupt them",
	}
}

func (a *App) warnUnchecked(who ...string) {
	if len(who) > 0 {
		a.note("agentdrive: warning: a program that has a changed file open for writing can undo this, and these are too old to say:\n  %s",
			strings.Join(who, "\n  "))
	}
}

// unusedChecker returns a filerestore.Job.CheckUnused that warns once of all that it cannot check.
func (a *App) unusedChecker(mc *metaclient.Client, drive string) func(context.Context, []meta.ReplacedFile) error {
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
				a.warnUnchecked(who)
			}
		}
		return err
	}
}
