//go:build linux

package trycmd

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/gitbranch"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/drivediff"
	"agentdrive/metaserver/meta"
)

// savedSnapshot is the snapshot of a fork from the last time that its branch got all its work.
const savedSnapshot = "saved"

// shownChanges is how many paths the report lists.
const shownChanges = 20

// report is what `try` says after the command. Standard output is the command's, so the JSON goes to standard error too.
type report struct {
	Fork    string            `json:"fork"`
	Changes int               `json:"changes"` // without .git and ignored files; -1 if they could not be listed
	Branch  *gitbranch.Result `json:"branch,omitempty"`
}

// finish makes the command's work durable, lists it, and puts it on the fork's branch.
func (f fork) finish(ctx context.Context, c checkout) error {
	r := report{Fork: f.name}
	err := f.listChanges(ctx, &r)
	if err == nil && c.isGit {
		err = f.saveBranch(ctx, c, &r)
	} else if err == nil && r.Changes != 0 {
		f.a.Note("agentdrive: this is no git repository, so there is no branch; copy the result with `agentdrive cp -r %s:/ NEW-DIRECTORY`", f.name)
	}
	if err != nil {
		hint := strings.TrimPrefix(errs.HintOf(err)+"; then repeat the last step with", "; then ")
		return errs.E("", errs.Other, "the command's work in fork "+f.name+" is on no branch", err).
			WithHint(hint + " `agentdrive try --name " + f.name + " -- true`")
	}
	if f.a.JSON {
		return json.NewEncoder(f.a.Stderr).Encode(r)
	}
	return nil
}

func (f fork) listChanges(ctx context.Context, r *report) error {
	ctx, cancel := f.step(ctx)
	defer cancel()
	if err := f.flush(ctx); err != nil {
		return err
	}
	var lines strings.Builder
	diff := drivediff.Diff{Meta: f.mc, To: f.name, Call: meta.DiffCall{Gitignore: true, Exclude: meta.PatternsOf([]string{".git"})}}
	for change, err := range diff.Changes(ctx) {
		if err != nil { // the branch needs no diff
			f.a.Note("agentdrive: warning: cannot list the changes of fork %s: %v", f.name, err)
			r.Changes = -1
			return nil
		}
		if r.Changes++; r.Changes <= shownChanges {
			lines.WriteString("\n  " + strings.TrimSuffix(display.ChangeLine(change), "\n"))
		}
	}
	if r.Changes > shownChanges {
		fmt.Fprintf(&lines, "\n  and %d more; see `agentdrive drive diff %s --gitignore --exclude .git`", r.Changes-shownChanges, f.name)
	}
	f.a.Note("agentdrive: fork %s has %s, apart from ignored files%s", f.name, display.Plural(uint64(r.Changes), "change"), lines.String())
	return nil
}

func (f fork) saveBranch(ctx context.Context, c checkout, r *report) error {
	if state, err := f.state(ctx); err != nil || state == stateUnchanged && !c.hasBranch(ctx, f.branch()) {
		return err
	}
	result, err := gitbranch.Update(ctx, f.a, f.in, gitbranch.Request{Drive: f.name, Dir: c.top, Branch: f.branch(), OnlyIfNew: true})
	if err != nil {
		return err
	}
	r.Branch = &result
	if result.Commit != "" && !result.UpToDate {
		f.a.Note("agentdrive: to take this work, run `git merge %s`", result.Branch)
		if c.hasUncommittedWork(ctx) {
			f.a.Note("agentdrive: commit or stash your own changes first; the branch has those that were there before the fork")
		}
	}
	for _, what := range result.LeftOut {
		f.a.Note("agentdrive: warning: the branch lacks %s", what)
	}
	if len(result.LeftOut) > 0 {
		return nil
	}
	return f.replaceSnapshot(ctx, f.name, savedSnapshot)
}

// state tells whether deleting the fork would lose work.
func (f fork) state(ctx context.Context) (string, error) {
	ctx, cancel := f.step(ctx)
	defer cancel()
	if changed, err := f.changedSince(ctx, f.name+"@"+savedSnapshot, f.name); !changed {
		return stateSaved, err
	}
	if changed, err := f.changedSince(ctx, "", f.name); !changed {
		return stateUnchanged, err
	}
	return stateUnsaved, nil
}
