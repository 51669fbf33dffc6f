package gitrepo

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
)

// LostCommit compares two states of a git directory. It returns a phrase such as `take the commit 1234567 off the
// branch "main"`, or "" if each branch is the same or has moved forward. A branch can be deleted, and a detached HEAD
// can go anywhere, if another ref has their commits. LostCommit reads no object unless a ref has changed.
func LostCommit(ctx context.Context, before, after FS, dir string) (string, error) {
	var tables [2][]byte
	var states [2]refs
	for i, fs := range []FS{before, after} {
		var err error
		if states[i], err = newRepo(ctx, fs, dir, dir).readHeads(ctx, branchPrefix); err != nil {
			return "", err
		}
		if tables[i], err = readFile(ctx, fs, path.Join(dir, "reftable/tables.list")); err != nil {
			return "", err
		}
	}
	if tables[0] != nil && !bytes.Equal(tables[0], tables[1]) {
		return "replace reftables, which cannot be checked for lost commits,", nil
	}
	r := newRepo(ctx, after, dir, dir)
	defer r.close()
	for _, name := range slices.Sorted(maps.Keys(states[0])) {
		old, what := states[0][name], "the detached HEAD"
		if branch, ok := strings.CutPrefix(name, branchPrefix); ok {
			what = fmt.Sprintf("the branch %q", branch)
		}
		if old == states[1][name] || strings.HasPrefix(old, "ref:") {
			continue
		} else if len(old) == 2*sha256.Size {
			return "move " + what + ", whose SHA-256 commits cannot be checked,", nil
		}
		id, isValid := states[0].resolve(name)
		if !isValid {
			continue
		}
		if kept, err := r.keeps(ctx, states[1], name, id); err != nil || !kept {
			return fmt.Sprintf("take the commit %.7s off %s", old, what), err
		}
	}
	return "", nil
}

// readHeads is readRefs, with the HEAD of each linked working tree.
func (r *repo) readHeads(ctx context.Context, prefixes ...string) (refs, error) {
	all, err := r.readRefs(ctx, prefixes...)
	if err != nil {
		return nil, err
	}
	linked, err := list(ctx, r.fs, path.Join(r.common, "worktrees"))
	for _, e := range linked {
		if err == nil {
			err = r.readRef(ctx, all, r.common, path.Join("worktrees", e.Name, "HEAD"))
		}
	}
	return all, err
}

// keeps reports whether a ref, or for a detached HEAD or a deleted branch any ref, has a commit in its history.
func (r *repo) keeps(ctx context.Context, heads refs, name string, commit ID) (found bool, err error) {
	names := []string{name}
	if heads[name] == "" || !strings.HasPrefix(name, branchPrefix) {
		if heads, err = r.readHeads(ctx, branchPrefix, "refs/remotes/", "refs/tags/"); err != nil {
			return false, err
		}
		names = slices.Collect(maps.Keys(heads))
	}
	var tips []ID
	for _, name := range names {
		id, _ := heads.resolve(name)
		tips = append(tips, id)
	}
	steps := 0
	err = r.walk(ctx, tips, func(id ID) bool {
		found, steps = found || id == commit, steps+1
		return !found && steps < maxHistory
	})
	return found, err
}
