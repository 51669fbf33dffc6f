// Package forkwarn warns of absolute paths that lead out of a mounted fork.
package forkwarn

import (
	"cmp"
	"context"
	"io"
	"path"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/plane"
	"agentdrive/cmd/internal/session"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/forkpaths"
	"agentdrive/fuseclient/mountd"
	"agentdrive/fuseclient/transfer"
	"agentdrive/metaserver/meta"
)

// forkSearchTime bounds the delay that a search for absolute paths adds to a mount.
const forkSearchTime = 2 * time.Second

// CheckMount calls CheckFork for the mount c, if its drive is a fork.
func CheckMount(ctx context.Context, a *cli.App, c session.Target) {
	ctx, cancel := context.WithTimeout(ctx, forkSearchTime)
	defer cancel()
	if isFork(ctx, c) {
		CheckFork(ctx, a, c)
	}
}

// isFork reports false if the servers do not say.
func isFork(ctx context.Context, c session.Target) bool {
	mc, claims, err := session.DialMetadata(ctx, c)
	if err != nil {
		return false
	} else if c.Token != "" && c.Account == nil {
		var reply meta.TokenNameReply
		return mc.Leader(ctx, claims.Group, meta.CallCheckTokenName, &meta.TokenNameCall{Token: c.Token, Name: c.Drive}, &reply) == nil && reply.IsFork
	}
	h, err := mc.History(ctx, c.Drive, false)
	return err == nil && len(h.Ancestors) > 0
}

// CheckFork warns of venvs and worktrees that lead out of a fork which is mounted on c.Dir. It
// reads through a session of its own without leases, which prefetches nothing. A failure only ends the search.
func CheckFork(ctx context.Context, a *cli.App, c session.Target) {
	ctx, cancel := context.WithTimeout(ctx, forkSearchTime)
	defer cancel()
	mountDir := c.Dir
	c.Dir, c.Mode, c.Log = "(mount check)", meta.ReadOnly, io.Discard
	_ = a.WithSession(ctx, session.Config{Target: c, Timeout: forkSearchTime, Brief: true}, func(client *fuseclient.Client) error {
		tree := transfer.Drive{Client: client}.Tree()
		defer tree.Release()
		for _, f := range forkpaths.Find(forkpaths.InDrive(ctx, tree), mountDir) {
			a.Note("agentdrive: warning: %s", f.Warning(mountDir))
		}
		return nil
	})
}

// AccountMount describes a sandbox's mount for CheckFork.
func AccountMount(account *plane.Client, m plane.DriveMount) session.Target {
	return session.Target{Account: account, Config: mountd.Config{Drive: m.Drive, Path: cmp.Or(m.Path, "/"), Dir: path.Clean(m.Dir)}}
}
