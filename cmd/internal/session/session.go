// Package session connects commands to the files of a drive: directly, through a proxy, or
// through the API with the rights of an account.
package session

import (
	"cmp"
	"context"
	"io"
	"log/slog"
	"os"
	"strings"
	"sync"
	"time"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/core"
	"agentdrive/internal/obs"
	"agentdrive/internal/procs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
)

// Config describes a session without a mount. Dir is only shown by status.
type Config struct {
	Target
	Timeout   time.Duration // for opening it
	NeedsData bool          // fail if no chunk server is reachable
	Brief     bool          // for one small request: take no leases
	Copies    bool          // reads each byte once, and many files at a time
	// OnWait, if set, is told when the servers become unreachable and reachable. It replaces the log's lines about that.
	OnWait func(waiting bool)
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
	if c.OnWait != nil {
		log = slog.New(withoutOutages{log.Handler(), new(sync.Map)})
	}
	cache := int64(64 << 20)
	if c.Copies && c.Account != nil { // a cache would fetch the unchanged neighbours of each file over the user's link
		cache = -1
	}
	client, err := c.Open(opening, fuseclient.Config{
		Drive: c.Drive, ExactName: true,
		Path: c.Path, CreatePath: c.Mode == meta.ReadWrite, Mode: c.Mode, Dir: c.Dir, Actor: c.Actor, Log: log, NoLeases: c.Brief,
		Cache: cache, MaxDirty: 128 << 20,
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
	if c.OnWait != nil {
		var watching sync.WaitGroup
		defer watching.Wait()
		ctx, stop := context.WithCancel(ctx)
		defer stop()
		watching.Go(func() { reportWaits(ctx, client.Client, c.OnWait) })
	}
	return use(client.Client)
}

func reportWaits(ctx context.Context, client *fuseclient.Client, onWait func(bool)) {
	for waiting := false; retry.Sleep(ctx, time.Second) == nil; {
		if state, _ := client.State(); state != core.StateEnded && waiting != (state == core.StateConnecting) {
			waiting = !waiting
			onWait(waiting)
		}
	}
}

// withoutOutages drops a session's notices of lost connections, and of the data that was lost with them.
// It passes on other messages once, because each block in flight repeats them.
type withoutOutages struct {
	slog.Handler
	seen *sync.Map
}

func (h withoutOutages) WithAttrs(attrs []slog.Attr) slog.Handler {
	return withoutOutages{h.Handler.WithAttrs(attrs), h.seen}
}

func (h withoutOutages) Handle(ctx context.Context, r slog.Record) error {
	if strings.HasPrefix(r.Message, "session not renewed") { // after a sleep, while the connection still looks good
		return nil
	}
	for a := range r.Attrs {
		if a.Equal(slog.String("state", string(core.StateConnecting))) {
			return nil
		}
	}
	if _, repeated := h.seen.LoadOrStore(r.Message, true); repeated {
		return nil
	}
	return h.Handler.Handle(ctx, r)
}
