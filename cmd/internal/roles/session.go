package roles

import (
	"cmp"
	"context"
	"time"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/procs"
	"agentdrive/metaserver/meta"
)

// SessionConfig describes a session without a mount. Dir is only shown by status.
type SessionConfig struct {
	mountd.Config
	Timeout   time.Duration // for opening it
	NeedsData bool          // fail if no chunk server is reachable
	Brief     bool          // for one small request: take no leases
}

// WithSession opens a session for the duration of use, which must sync its own changes.
func WithSession(ctx context.Context, c SessionConfig, use func(*fuseclient.Client) error) error {
	if !c.Brief {
		procs.PaceCollector()
	}
	opening, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	log, logErr := logger(c.Log, "text", "warn")
	network, servers, err := connectVia(opening, c.Servers, c.Proxy)
	if err := cmp.Or(logErr, err); err != nil {
		return err
	}
	if c.SessionDir != "" {
		go EndAbandoned(ctx, c.SessionDir)
	}
	client, err := fuseclient.Open(opening, fuseclient.Config{
		Servers: servers, Network: network, Token: c.Token, Key: c.Key, Drive: c.Drive, CheckName: true, ExactName: true,
		Path: c.Path, CreatePath: c.Mode == meta.ReadWrite, Mode: c.Mode, Dir: c.Dir, Actor: c.Actor, Log: log, NoLeases: c.Brief,
		Cache: 64 << 20, MaxDirty: 128 << 20, Sessions: fuseclient.SessionFiles{Dir: c.SessionDir, Proxy: c.Proxy},
	})
	if err != nil {
		return err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		defer cancel()
		_ = client.Close(ctx) // otherwise the session expires
	}()
	if c.NeedsData {
		if err := client.ReachChunkServers(opening, min(c.Timeout, reachTimeout)); err != nil {
			return err
		}
	}
	return use(client)
}
