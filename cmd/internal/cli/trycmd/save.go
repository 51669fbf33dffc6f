//go:build linux

package trycmd

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"

	"agentdrive/cmd/internal/cli/internal/gitbranch"
	"agentdrive/internal/atomicfile"
	"agentdrive/metaserver/drivediff"
	"agentdrive/metaserver/meta"
)

// savedSnapshot is the snapshot of a fork from the last time that its branch got all its work.
const savedSnapshot = "saved"

// The states of a fork.
const (
	stateRunning   = "running"
	stateUnchanged = "unchanged"
	stateSaved     = "saved" // the checkout has all the work
	stateUnsaved   = "unsaved"
)

// commits is the record of a fork in a git repository.
type commits struct {
	Base  string `json:"base"`  // the checkout's HEAD when the fork was made
	Saved string `json:"saved"` // has the work of savedSnapshot
}

func (f fork) commitsFile() string { return filepath.Join(f.dir, f.name+".json") }

func (f fork) saveCommits(c commits) error { return atomicfile.WriteJSON(f.commitsFile(), c) }

// commits returns no commits if the record is lost. The fork then counts as unsaved.
func (f fork) commits() (c commits) {
	_ = atomicfile.ReadJSON("try", f.commitsFile(), &c, "")
	return c
}

// state tells whether deleting the fork would lose work.
func (f fork) state(ctx context.Context, c checkout) (string, error) {
	ctx, cancel := f.step(ctx)
	defer cancel()
	changed, err := f.changedSince(ctx, f.name+"@"+savedSnapshot, f.name)
	if err != nil || !changed && c.resolve(ctx, f.commits().Saved) != "" {
		return stateSaved, err
	}
	if changed, err := f.changedSince(ctx, "", f.name); !changed {
		return stateUnchanged, err
	}
	return stateUnsaved, nil
}

// saveBranch brings the branch up to date, and warns of the work that stays behind.
func (f fork) saveBranch(ctx context.Context, c checkout) (gitbranch.Result, error) {
	result, err := gitbranch.Update(ctx, f.a, f.in, gitbranch.Request{Drive: f.name, Dir: c.top, Branch: f.branch(), OnlyIfNew: true})
	if err == nil && len(result.LeftOut) == 0 {
		result.LeftOut, err = f.workBesideBranch(ctx)
	}
	for _, what := range result.LeftOut {
		f.a.Note("agentdrive: warning: the branch lacks %s", what)
	}
	if err != nil || len(result.LeftOut) > 0 {
		return result, err
	}
	if err := f.saveCommits(commits{f.commits().Base, tipOf(result)}); err != nil {
		return result, err
	}
	return result, f.replaceSnapshot(ctx, f.name, savedSnapshot)
}

// besideBranch has the files in .git that stand for work which no branch of the repository holds.
var besideBranch = []struct {
	path *regexp.Regexp
	what string
}{
	{regexp.MustCompile(`^/\.git/(lfs)/objects/`), "the new objects in %q"},
	{regexp.MustCompile(`^/\.git/modules/(.+?)/objects/`), "the new commits of the submodule %q"},
	{regexp.MustCompile(`^/\.git/worktrees/([^/]+)/HEAD$`), "the work in the worktree %q"},
}

// workBesideBranch looks at all changes of the fork. An update of the branch names only what its new commits lack.
func (f fork) workBesideBranch(ctx context.Context) (found []string, _ error) {
	ctx, cancel := f.step(ctx)
	defer cancel()
	found = []string{}
	for change, err := range (drivediff.Diff{Meta: f.mc, To: f.name, Call: meta.DiffCall{Path: "/.git"}}).Changes(ctx) {
		if err != nil {
			return nil, err
		}
		for _, kind := range besideBranch {
			if match := kind.path.FindSubmatch(change.Path); match != nil && change.Kind != meta.DiffRemoved {
				found = append(found, fmt.Sprintf(kind.what, match[1]))
			}
		}
	}
	slices.Sort(found)
	return slices.Compact(found), nil
}

// saveBeforeRemoval brings the branch up to date, and fails if the fork then still has other work.
func (f fork) saveBeforeRemoval(ctx context.Context, c checkout) error {
	state, err := f.state(ctx, c)
	if state == stateUnsaved && c.isGit {
		var result gitbranch.Result
		if result, err = f.saveBranch(ctx, c); err == nil && len(result.LeftOut) == 0 {
			state = stateSaved
			f.adviseMerge(ctx, c, result)
		}
	}
	if err == nil && state == stateUnsaved {
		return errors.New("it has work that is on no branch")
	}
	return err
}
