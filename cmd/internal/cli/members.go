package cli

import (
	"context"
	"log/slog"
	"os"
	"sync"
	"time"

	"agentdrive/cmd/internal/members"
	"agentdrive/internal/datadir"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

// saveWait is how long a command that has finished may wait for the list of members.
const saveWait = time.Second

// memory is what the data directory remembers of the cluster of --servers. ok is false if the
// credentials cannot be read, which the command then reports, or can be read only once.
func (in *Input) memory() (m members.Memory, ok bool) {
	m = members.Memory{Data: in.Data, Configured: in.Servers}
	var err error
	switch {
	case in.TokenFile != "" && isRegular(in.TokenFile):
		var token string
		if token, err = ReadToken(in); err == nil {
			_, m.Server, err = capability.Parse(token)
		}
	case in.TokenFile == "" && isRegular(in.Key):
		m.Key, err = trust.Load(in.Key)
	case in.TokenFile != "" || in.Key != "":
		return m, false
	}
	return m, err == nil && in.Servers != nil && in.Data != ""
}

func isRegular(file string) bool {
	info, err := os.Stat(file)
	return err == nil && info.Mode().IsRegular()
}

// currentServers returns the addresses of --servers, or those of the servers that have replaced them.
func (in *Input) currentServers() []string {
	m, ok := in.memory()
	if !ok {
		return in.Servers
	}
	servers, _ := m.Find(context.Background()) // it has a timeout
	return servers
}

// AwaitServers is Servers for a daemon. If the cluster's members have changed, it waits until one of them answers.
func AwaitServers(ctx context.Context, in *Input) ([]string, error) {
	if m, ok := in.memory(); ok {
		return m.Await(ctx, slog.Default()), nil
	}
	return Servers(in)
}

// AwaitSuccessors is for a daemon that should start while its cluster is down. It waits only
// if all the addresses in --servers have been retired, because the daemon would never reach the cluster.
func AwaitSuccessors(ctx context.Context, in *Input) {
	if m, ok := in.memory(); ok && m.AllRetired() {
		m.Await(ctx, slog.Default())
	}
}

// RunRemembering runs a command, and meanwhile keeps the members of its cluster in its data directory.
// Only a daemon with an explicit --data creates that directory.
func (c *Command) RunRemembering(ctx context.Context, a *App, in *Input) error {
	m, ok := in.memory()
	if !ok || !c.Daemon && !datadir.Is(m.Data) {
		return c.Run(ctx, a, in)
	}
	creates := c.Daemon && in.isSet("data")
	following, stop := context.WithCancel(ctx)
	defer stop()
	saved := make(chan struct{})
	markSaved := sync.OnceFunc(func() { close(saved) })
	go m.Follow(following, func(view *meta.MapReply) {
		if creates || datadir.Is(m.Data) {
			_ = m.Save(view) // the disk may be full or read-only; the configured addresses still work
		}
		markSaved()
	})
	err := c.Run(ctx, a, in)
	if err == nil && !c.Daemon {
		select {
		case <-saved:
		case <-time.After(saveWait):
		}
	}
	return err
}
