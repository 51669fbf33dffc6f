//go:build linux

package trycmd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/gitbranch"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/drivediff"
	"agentdrive/metaserver/meta"
)

const (
	shownChanges = 20
	emptyTree    = "4b825dc642cb6eb9a060e54bf8d69288fbee4904" // which every repository has
)

// report is what `try` says after the command. Standard output is the command's, so the JSON goes to standard error too.
type report struct {
	Fork    string            `json:"fork"`
	Changes int               `json:"changes"` // without .git and ignored files
	Branch  *gitbranch.Result `json:"branch,omitempty"`
}

// finish makes the command's work durable, puts it on the fork's branch, and lists it.
func (f fork) finish(ctx context.Context, c checkout) error {
	r := report{Fork: f.name}
	lost := f.flush(ctx)
	var err error
	switch {
	case lost != nil && !errs.Is(lost, errs.IO): // after a loss, the rest is still worth saving
		err, lost = lost, nil
	case c.isGit:
		err = f.finishInGit(ctx, c, &r)
	default:
		err = f.finishWithoutGit(ctx, &r)
	}
	if err != nil {
		hint := strings.TrimPrefix(errs.HintOf(err)+"; then repeat the last step with", "; then ")
		err = errs.E("", errs.Other, "the command's work in fork "+f.name+" is on no branch", err).
			WithHint(hint + " `agentdrive try --name " + f.name + " -- true`")
	} else if f.a.JSON {
		err = json.NewEncoder(f.a.Stderr).Encode(r)
	}
	return errors.Join(lost, err)
}

// tipOf returns the commit that has the fork's files, also if that needed no branch.
func tipOf(result gitbranch.Result) string { return cmp.Or(result.Commit, result.Head) }

// finishInGit takes the list from git, so that it has exactly what the branch has.
func (f fork) finishInGit(ctx context.Context, c checkout, r *report) error {
	if state, err := f.state(ctx, c); err != nil {
		return err
	} else if state == stateUnchanged && !c.hasBranch(ctx, f.branch()) {
		f.list(r, nil)
		return nil
	}
	result, err := f.saveBranch(ctx, c)
	if err != nil {
		return err
	}
	r.Branch = &result
	base := c.resolve(ctx, f.commits().Base)
	changes, err := c.git(ctx, "", "diff-tree", "-r", "-M", "--name-status", cmp.Or(base, emptyTree), cmp.Or(tipOf(result), emptyTree))
	if err != nil {
		return err
	}
	f.list(r, slices.Collect(strings.Lines(strings.ReplaceAll(changes, "\t", " "))))
	if base != "" && !c.isAncestor(ctx, base, result.Head) {
		f.a.Note("agentdrive: warning: the fork has amended, reset or left your commit %.7s, but a merge keeps that commit's changes; "+
			"afterwards, `git diff HEAD %.7s` shows how your files differ from the fork's", base, tipOf(result))
	}
	f.adviseMerge(ctx, c, result)
	return nil
}

func (f fork) adviseMerge(ctx context.Context, c checkout, result gitbranch.Result) {
	if result.UpToDate {
		return
	}
	f.a.Note("agentdrive: to take this work, run `git merge %s`", result.Branch)
	if c.hasUncommittedWork(ctx) {
		f.a.Note("agentdrive: first run `git stash -u`; the branch has your uncommitted work from before the fork, and the stash keeps any later edits")
	}
}

func (f fork) finishWithoutGit(ctx context.Context, r *report) error {
	ctx, cancel := f.step(ctx)
	defer cancel()
	var lines []string
	for change, err := range (drivediff.Diff{Meta: f.mc, To: f.name, Call: meta.DiffCall{Gitignore: true}}).Changes(ctx) {
		if err != nil {
			return err
		}
		lines = append(lines, display.ChangeLine(change))
	}
	f.list(r, lines)
	if len(lines) > 0 {
		f.a.Note("agentdrive: this is no git repository, so there is no branch; copy the result with `agentdrive cp -r %s:/ NEW-DIRECTORY`", f.name)
	}
	return nil
}

// list prints the first changes. Each line has its line end.
func (f fork) list(r *report, lines []string) {
	r.Changes = len(lines)
	if len(lines) > shownChanges {
		lines = append(lines[:shownChanges], fmt.Sprintf("and %d more\n", len(lines)-shownChanges))
	}
	title := fmt.Sprintf("agentdrive: fork %s has %s, apart from ignored files\n", f.name, display.Plural(uint64(r.Changes), "change"))
	f.a.Note("%s", strings.TrimSuffix(strings.Join(append([]string{title}, lines...), "  "), "\n"))
}
