package fuseclient

import (
	"context"
	"crypto/ed25519"
	"errors"
	"log/slog"
	"sync/atomic"

	"agentdrive/chunkserver/chunk"
	"agentdrive/fuseclient/cache"
	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/diskcache"
	"agentdrive/fuseclient/internal/sharedfiles"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/replication/blockio"
	"agentdrive/replication/members"
)

// LinkConfig configures a Link.
type LinkConfig struct {
	Servers []string          // metadata servers
	Network rpc.Network       // default: TCP
	Key     *trust.Key        // the cluster's key; nil if the sessions have tokens
	Server  ed25519.PublicKey // identity of the cluster; default: the Key's
	Cache   int64             // bytes of block data in memory; default 256 MiB
	Disk    DiskCache
	Log     *slog.Logger
	// SharedFiles is the bytes of small files that are kept once for all sessions; 0 for none.
	SharedFiles int
}

// Link holds the state that the sessions of a process can share: connections to
// the servers, the cluster map and the block cache. Blocks are immutable and
// identified by their ids alone. Safe for concurrent use.
type Link struct {
	cfg    LinkConfig
	client *metaclient.Client
	closed atomic.Bool
	disk   *diskcache.Cache // or nil
	lock   chan struct{}    // a cancellable mutex that guards data; receive to lock
	files  core.SharedFiles // or nil; set with data
	data   *dataPath        // nil until the cluster map is known
}

// NewLink makes a link; nothing is sent before it is used.
func NewLink(cfg LinkConfig) (*Link, error) {
	if cfg.Log == nil {
		cfg.Log = slog.Default()
	}
	if cfg.Network == nil {
		cfg.Network = rpc.TCP{}
	}
	if cfg.Cache == 0 {
		cfg.Cache = 256 << 20
	}
	if cfg.Server == nil && cfg.Key != nil {
		cfg.Server = cfg.Key.Public()
	}
	mc, err := metaclient.New(metaclient.Config{Servers: cfg.Servers, Network: cfg.Network, Key: cfg.Key, Server: cfg.Server})
	if err != nil {
		return nil, err
	}
	if _, ok := cfg.Network.(TunnelNetwork); ok {
		mc.ConnectAll()
	}
	l := &Link{cfg: cfg, client: mc, lock: make(chan struct{}, 1)}
	if cfg.Disk.Size != AutomaticCacheSize { // that one waits for the cluster map
		if l.disk, err = cfg.Disk.open(cfg.Log); err != nil {
			return nil, errors.Join(err, mc.Close())
		}
	}
	l.lock <- struct{}{}
	return l, nil
}

// Feed returns the changes below a path of the drive that token is for.
func (l *Link) Feed(token, path string) kernel.Feed {
	return func(ctx context.Context) (func(context.Context) ([]meta.Change, error), error) {
		claims, _, err := capability.Parse(token)
		if err != nil {
			return nil, err
		}
		return l.client.FollowCall(ctx, meta.FeedCall{Group: claims.Group, Drive: claims.Drive, Path: path, Recursive: true, Token: token})
	}
}

// warnIfUnconfirmed explains a wait in the log, whose end `mount` shows when it gives up.
func (l *Link) warnIfUnconfirmed(ctx context.Context) {
	if m, err := l.client.Map(ctx); err == nil && m.Unconfirmed {
		l.cfg.Log.Warn("waiting for chunk servers", "err", m.CheckConfirmed(), "hint", meta.HintUnconfirmed)
	}
}

// getDataPath returns the link's dataPath. The first call waits for the cluster
// map.
func (l *Link) getDataPath(ctx context.Context) (*dataPath, error) {
	select {
	case <-l.lock:
	case <-ctx.Done():
		return nil, errs.E("mount.link", errs.Timeout, "the cluster map", ctx.Err())
	}
	defer func() { l.lock <- struct{}{} }()
	if l.data != nil {
		return l.data, nil
	}
	data, err := newDataPath(ctx, l.cfg, l.client)
	if err != nil {
		return nil, err
	}
	if l.cfg.Disk.Size == AutomaticCacheSize && !l.cfg.serversOnHost(ctx, data.currentMap()) {
		if l.disk, err = l.cfg.Disk.open(l.cfg.Log); err != nil {
			return nil, errors.Join(err, data.close())
		}
	}
	data.disk = l.disk
	l.data = data
	if l.cfg.SharedFiles > 0 {
		l.files = sharedfiles.New(l.cfg.SharedFiles, data.cache.Peek)
	}
	return data, nil
}

// Warm connects to the servers ahead of the first session: to the leaders of
// all groups, and to the chunk servers.
func (l *Link) Warm(ctx context.Context) error {
	data, err := l.getDataPath(ctx)
	if err != nil {
		return err
	}
	m := data.currentMap()
	all := make(chan error)
	n := 0
	ask := func(fn func() error) {
		n++
		go func() { all <- fn() }()
	}
	for group := range uint32(m.Groups) + 1 {
		ask(func() error {
			return l.client.Leader(ctx, group, meta.CallGroup, &meta.GroupCall{Group: group, Brief: true, Paged: true}, new(meta.GroupReply))
		})
	}
	for _, s := range m.ChunkServers {
		ask(func() error {
			store, err := data.servers.Store(s.ID)
			if err == nil {
				_, err = store.Status(ctx)
			}
			return err
		})
	}
	var failed []error
	for range n {
		failed = append(failed, <-all)
	}
	return errors.Join(failed...)
}

// Close closes the connections. No session may use them any longer.
func (l *Link) Close() error {
	if l.closed.Swap(true) {
		return nil
	}
	<-l.lock // never unlocked
	var err error
	if l.data != nil {
		err = l.data.close()
	}
	if l.disk != nil {
		err = errors.Join(err, l.disk.Close())
	}
	return errors.Join(err, l.client.Close())
}

func newDataPath(ctx context.Context, cfg LinkConfig, mc *metaclient.Client) (*dataPath, error) {
	d := &dataPath{
		log: cfg.Log, client: mc, cache: cache.New(cfg.Cache),
		servers: members.New(rpc.Secured{Network: cfg.Network, Server: cfg.Server}.Dial), late: map[chunk.BlockID]*lateAcks{},
	}
	for {
		err := d.refresh(ctx)
		if err == nil {
			break
		}
		if !errs.Is(err, errs.Unavailable) || ctx.Err() != nil {
			return nil, err
		}
		if retry.Sleep(ctx, mapRetry) != nil {
			return nil, err
		}
	}
	var err error
	if d.cluster, err = metaclient.Cluster(d.currentMap().Cluster); err != nil {
		return nil, err
	}
	onWaiting := func(w blockio.Waiting) {
		d.log.Warn("a write waits for chunk servers", "block", w.Block.String(), "durable", w.Durable, "need", w.Need, "err", w.Err)
	}
	if d.writer, err = blockio.NewWriter(blockio.WriterConfig{Stores: d.servers, OnLate: d.onLate, OnWaiting: onWaiting}); err != nil {
		return nil, err
	}
	if d.readers, err = blockio.NewReaders(d.servers, d.servers.Cold(), 0, d.log); err != nil {
		return nil, err
	}
	if err := d.startRelay(cfg, blockio.Reports{OnLate: d.onLate, OnWaiting: onWaiting}); err != nil {
		return nil, err
	}
	mc.WatchMap(func(_ context.Context, m *meta.MapReply) {
		if err := d.maps.update(m, d.servers); err != nil {
			d.log.Warn("cannot apply the cluster map", "err", err)
		}
	})
	return d, nil
}
