// Package gitbranch brings the commits and the uncommitted work of a drive into a branch of the user's clone.
// docs/guide/git.md has the rules, which the packages in sdk follow too.
package gitbranch

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/copying"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/drivepath"
	"agentdrive/fuseclient/transfer"
	"agentdrive/internal/errs"
	"agentdrive/internal/gitrepo"
	"agentdrive/metaserver/meta"
)

// Request says which branch to create or advance.
type Request struct {
	Drive  string // NAME or NAME@SNAPSHOT, followed by :/PATH for a repository in a subdirectory
	Dir    string // any directory of the clone; the default is the working directory
	Branch string // the default is agentdrive/NAME
	// OnlyIfNew creates no branch if the drive has nothing that the clone's HEAD lacks. An existing branch still advances.
	OnlyIfNew bool
}

// Result says what Update did.
type Result struct {
	Branch  string `json:"branch"`
	Commit  string `json:"commit"` // the branch's tip; empty if OnlyIfNew has left no branch
	Head    string `json:"head"`   // the drive's HEAD; empty before its first commit
	Created bool   `json:"created"`
	Moved   bool   `json:"moved"` // also if it was created
	// Commits is the number of commits of the branch that neither its previous tip nor the clone's HEAD has.
	Commits int `json:"commits"`
	// UpToDate says that the clone's HEAD has all commits of the branch.
	UpToDate bool `json:"up_to_date"`
	// LeftOut has phrases such as `the LFS object of "/a.bin"`, which are safe to print.
	LeftOut []string `json:"left_out"`
}

// record is what an update leaves in the branch's reflog, which git writes with the branch and deletes with it.
type record struct {
	source string // identifies the drive and the directory
	commit string // has the drive's files; the branch's tip, unless the user has added commits
	head   string // the drive's HEAD, or noCommit
}

const (
	recordPrefix = "agentdrive:"
	noCommit     = "0000000000000000000000000000000000000000"
)

// update is one call of Update.
type update struct {
	clone
	Request
	ref, tip string // tip is empty for a new branch
	last     record
}

// Update creates or advances the branch. It changes nothing else in the clone, except that it adds objects.
func Update(ctx context.Context, a *cli.App, in *cli.Input, r Request) (Result, error) {
	name, _, _ := strings.Cut(r.Drive, ":")
	r.Branch = cmp.Or(r.Branch, "agentdrive/"+name)
	u := &update{clone: clone{r.Dir, a.Env}, Request: r, ref: "refs/heads/" + r.Branch}
	if err := u.inspect(ctx); err != nil {
		return Result{}, err
	}
	found, err := u.fetch(ctx, a, in)
	if err != nil {
		return Result{}, err
	}
	result, err := u.advance(ctx, found)
	result.Branch, result.Head, result.LeftOut = r.Branch, found.Head, found.LeftOut
	return result, err
}

func (u *update) refuse(kind errs.Kind, why, fix string) error {
	return errs.E("", kind, fmt.Sprintf("the branch %q %s", u.Branch, why), nil).
		WithHint(fix + "name another branch, as in `agentdrive drive branch " + display.QuotePath(u.Drive) + " NEW`")
}

// inspect checks the clone and the branch.
func (u *update) inspect(ctx context.Context) error {
	out, err := u.run(ctx, "rev-parse", "--show-object-format", "--show-cdup")
	format, toTop, _ := strings.Cut(out, "\n")
	u.dir = path.Join(u.dir, toTop) // in a subdirectory, index-pack does not find the clone's objects
	if err != nil && errs.KindOf(err) == errs.Other && ctx.Err() == nil {
		return errs.E("", errs.Usage, "", err).WithHint("run the command in a clone of the drive's repository")
	} else if err != nil {
		return err
	} else if format == "sha256" {
		return errs.E("", errs.Invalid, "repositories with SHA-256 names are not supported", nil).WithHint("mount the drive, and use `git fetch`")
	}
	if name, _ := u.run(ctx, "check-ref-format", "--branch", u.Branch); name != u.Branch {
		return u.refuse(errs.Usage, "has a name that git does not allow", "")
	}
	if u.tip, err = u.resolve(ctx, u.ref); err != nil || u.tip == "" {
		return err
	}
	log, err := u.run(ctx, "log", "--walk-reflogs", "--no-show-signature", "--format=%gs", u.ref, "--")
	for line := range strings.Lines(log) {
		if words := strings.Fields(line); len(words) == 4 && words[0] == recordPrefix {
			u.last = record{words[1], words[2], words[3]}
			return nil
		}
	}
	if err != nil {
		return err
	}
	return u.refuse(errs.Exist, "exists, and Agent Drive did not make it", "")
}

// fetch stores the objects that the clone lacks.
func (u *update) fetch(ctx context.Context, a *cli.App, in *cli.Input) (found gitrepo.Summary, _ error) {
	c, dir, err := drivepath.Resolve(ctx, a, in, u.Drive, meta.ReadOnly)
	if err != nil {
		return found, err
	}
	c.Dir, c.NeedsData = "(branch)", true
	req := gitrepo.Request{Dir: path.Clean(dir)}
	if req.Have, err = u.have(ctx, u.last); err != nil {
		return found, err
	}
	if req.AutoCRLF, _, err = u.answer(ctx, "config", "core.autocrlf"); err != nil {
		return found, err
	}
	if req.Exclude, err = copying.GlobalGitIgnore(ctx, a, in, u.dir); err != nil {
		return found, err
	}
	err = drivepath.WithDrive(ctx, a, in, c, func(d transfer.Drive) error {
		x, err := d.ExportGit(ctx, req)
		if err != nil {
			return err
		}
		defer x.Close()
		if found = x.Summary; u.tip != "" && found.Source != u.last.source {
			return u.refuse(errs.Exist, "was made for another drive or directory", "delete or rename it, or ")
		}
		return u.receive(ctx, x)
	})
	return found, err
}

func (u *update) advance(ctx context.Context, found gitrepo.Summary) (r Result, err error) {
	next := record{source: found.Source, head: cmp.Or(found.Head, noCommit)}
	if next.commit, err = u.commitOf(ctx, found); err != nil {
		return r, err
	}
	if r.Commit, err = u.withUsersCommits(ctx, next.commit); err != nil {
		return r, err
	}
	count := func(known ...string) (int, error) {
		out, err := u.run(ctx, slices.Concat([]string{"rev-list", "--ignore-missing", "--count", r.Commit, "--not"}, known, []string{"--"})...)
		n, _ := strconv.Atoi(out)
		return n, err
	}
	ahead, err := count("HEAD")
	r.UpToDate = ahead == 0
	if err != nil || r.Commit == u.tip {
		return r, err
	} else if u.tip == "" && u.OnlyIfNew && r.UpToDate {
		return Result{UpToDate: true}, nil
	}
	if r.Commits, err = count("HEAD", cmp.Or(u.tip, noCommit)); err != nil {
		return r, err
	}
	if err := u.checkUnused(ctx, r.Commit); err != nil {
		return r, err
	}
	message := strings.Join([]string{recordPrefix, next.source, next.commit, next.head}, " ")
	_, err = u.run(ctx, "update-ref", "--no-deref", "--create-reflog", "-m", message, u.ref, r.Commit, cmp.Or(u.tip, noCommit))
	r.Created, r.Moved = u.tip == "", true
	return r, err
}

// commitOf returns a commit that has the drive's files, and descends from both the drive's HEAD and the last such commit.
func (u *update) commitOf(ctx context.Context, found gitrepo.Summary) (string, error) {
	parents := strings.Fields(u.last.commit + " " + found.Head)
	if len(parents) > 0 {
		out, err := u.run(ctx, append([]string{"merge-base", "--independent"}, parents...)...)
		if err != nil {
			return "", refusedObjects(err)
		}
		parents = slices.DeleteFunc(slices.Compact(parents), func(id string) bool { return !strings.Contains(out, id) })
	}
	if len(parents) == 1 {
		if tree, err := u.resolve(ctx, parents[0]+"^{tree}"); err != nil || tree == found.Tree {
			return parents[0], err
		}
	}
	message := "Uncommitted work in " + u.Drive
	if len(parents) > 1 {
		message = "Commits and uncommitted work in " + u.Drive
	}
	return u.commit(ctx, found.Tree, message, parents...)
}

// withUsersCommits returns the next tip of the branch.
func (u *update) withUsersCommits(ctx context.Context, commit string) (string, error) {
	if u.tip == u.last.commit {
		return commit, nil
	}
	if isBehind, err := u.isAncestor(ctx, u.tip, commit); err != nil || isBehind {
		return commit, err
	}
	if isAhead, err := u.isAncestor(ctx, u.last.commit, u.tip); err != nil {
		return "", err
	} else if !isAhead {
		return "", u.refuse(errs.Exist, "has been rebased, amended or reset since it was made", "")
	} else if commit == u.last.commit {
		return u.tip, nil
	}
	tree, err := u.run(ctx, "merge-tree", "--write-tree", u.tip, commit)
	if err != nil {
		return "", u.refuse(errs.Exist, "has commits of yours that conflict with the drive's new work, or git is older than 2.38", "to merge them yourself, ")
	}
	return u.commit(ctx, tree, "Merge "+u.Drive+" into "+u.Branch, u.tip, commit)
}

// checkUnused refuses a branch that a working tree has checked out. Only the trial fetch finds a branch that is being rebased.
func (u *update) checkUnused(ctx context.Context, commit string) error {
	trees, err := u.run(ctx, "worktree", "list", "--porcelain")
	if err != nil {
		return err
	}
	inUse := slices.Contains(strings.Split(trees, "\n"), "branch "+u.ref)
	if !inUse && u.tip != "" && strings.Contains(trees, "\ndetached") {
		_, err := u.run(ctx, "-c", "protocol.file.allow=always", "fetch", "--dry-run", "--no-auto-gc", "--no-recurse-submodules", ".", commit+":"+u.ref)
		inUse = err != nil
	}
	if inUse {
		return u.refuse(errs.Busy, "is checked out", "switch to another branch there, or ")
	}
	return nil
}
