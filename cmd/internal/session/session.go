// Package session connects commands to the files of a drive: directly, through a proxy, or
// through the API with the rights of an account.
package session

import (
	"cmp"
	"context"
	"io"
	"os"
	"time"

	"agentdrive/fuseclient"
	"agentdrive/internal/obs"
	"agentdrive/internal/procs"
	"agentdrive/metaserver/meta"
)

// Config describes a session without a mount. Dir is only shown by status.
type Config struct {
	Target
	Timeout   time.Duration // for opening it
	NeedsData bool          // fail if no chunk server is reachable
	Brief     bool          // for one small request: take no leases
}

// With opens a session for the duration of use, which must sync its own changes.
func With(ctx context.Context, c Config, use func(*fuseclient.Client) error) (err error) {
	if !c.Brief {
		procs.PaceCollector()
	}
	opening, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	log, err := obs.NewLogger(cmp.Or[io.Writer](c.Log, os.Stderr), "text", "warn")
	if err != nil {
		return err
	}
	client, err := c.Open(opening, fuseclient.Config{
		Drive: c.Drive, ExactName: true,
		Path: c.Path, CreatePath: c.Mode == meta.ReadWrite, Mode: c.Mode, Dir: c.Dir, Actor: c.Actor, Log: log, NoLeases: c.Brief,
		Cache: 64 << 20, MaxDirty: 128 << 20,
	})
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = cmp.Or(client.Refusal(), err)
		}
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		defer cancel()
		_ = client.Close(ctx) // otherwise the session expires
	}()
	if c.NeedsData {
		if err := client.ReachChunkServers(opening, min(c.Timeout, ReachTimeout)); err != nil {
			return err
		}
	}
	return use(client.Client)
}
