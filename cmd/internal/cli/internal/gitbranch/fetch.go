package gitbranch

import (
	"context"
	"errors"
	"io"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/internal/gitrepo"
)

// have lists objects of the clone that the drive may have too, the most likely first.
func (c clone) have(ctx context.Context, last record) ([]string, error) {
	lists := [][]string{
		{"rev-list", "--ignore-missing", "--max-count=1000", "HEAD", "--"},
		{"rev-list", "--max-count=3000", "--all"},
		{"for-each-ref", "--count=4000", "--format=%(objectname)", "refs/heads", "refs/stash", "refs/tags"},
	}
	if last.commit != "" { // the files of the uncommitted work so far
		lists = append(lists, []string{"rev-list", "--ignore-missing", "--objects", "--no-object-names", last.commit, "^" + last.head, "--"})
	}
	var have []string
	for _, args := range lists {
		out, err := c.run(ctx, args...)
		if err != nil {
			return nil, err
		}
		have = append(have, strings.Fields(out)...)
	}
	return have[:min(len(have), gitrepo.MaxHave)], nil
}

// receive stores the objects of an export. Unlike a fetch from a bundle, index-pack checks them in every version of git.
func (c clone) receive(ctx context.Context, x *gitrepo.Export) error {
	if x.Objects == 0 {
		return nil
	}
	r, w := io.Pipe()
	written := make(chan error)
	go func() {
		err := x.WritePack(ctx, w)
		w.Close()
		written <- err
	}()
	_, gitErr := c.runWith(ctx, r, "index-pack", "--stdin", "--strict")
	r.Close()
	if err := <-written; err != nil && !errors.Is(err, io.ErrClosedPipe) {
		return err
	} else if gitErr != nil {
		return refusedObjects(gitErr)
	}
	return nil
}

func refusedObjects(err error) error {
	return errs.E("", errs.Other, "git did not accept the drive's objects", err).
		WithHint("if an object is missing, the drive has a shallow or partial clone: run `git fetch` here first")
}
