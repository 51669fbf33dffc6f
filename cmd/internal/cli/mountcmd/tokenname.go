//go:build linux

package mountcmd

import (
	"context"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/session"
	"agentdrive/metaserver/meta"
)

// tokenCheckTime bounds the delay that warnOfOtherDrive adds to a mount.
const tokenCheckTime = 2 * time.Second

// warnOfOtherDrive says if a mount shows another drive than the user has named. Releases
// let a token mount its drive under any name, so that is no error.
func warnOfOtherDrive(ctx context.Context, a *cli.App, c session.Target) {
	if c.Token == "" || c.Account != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, tokenCheckTime)
	defer cancel()
	mc, claims, err := session.DialMetadata(ctx, c)
	if err == nil && mc.CheckTokenName(ctx, claims.Group, meta.TokenNameCall{Token: c.Token, Name: c.Drive, Exact: true}) != nil {
		a.Note("agentdrive: warning: the token is not for a drive %q; %s shows the drive that the token is for", c.Drive, c.Dir)
	}
}
