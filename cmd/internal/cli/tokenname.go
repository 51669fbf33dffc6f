package cli

import (
	"context"
	"time"

	"agentdrive/cmd/internal/session"
	"agentdrive/metaserver/meta"
)

// tokenCheckTime bounds the delay that WarnOfOtherDrive adds to a command.
const tokenCheckTime = 2 * time.Second

// WarnOfOtherDrive says if a token selects another drive than the user has named. Releases
// accept a token under any name except that of a snapshot or a relative, so that is no error.
func (a *App) WarnOfOtherDrive(ctx context.Context, t session.Target) {
	if t.Token == "" || t.Account != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, tokenCheckTime)
	defer cancel()
	mc, claims, err := session.DialMetadata(ctx, t)
	if err != nil {
		return
	}
	accepts := func(exact bool) bool {
		return mc.CheckTokenName(ctx, claims.Group, meta.TokenNameCall{Token: t.Token, Name: t.Drive, Exact: exact}) == nil
	}
	if !accepts(true) && accepts(false) { // the command itself reports a name that is refused
		a.Note("agentdrive: warning: the token is not for a drive %q; you get the drive that the token is for", t.Drive)
	}
}
