// Package fuseclient mounts drives: it joins the pure client core with the
// FUSE device, the metadata servers and the chunk servers.
//
// A Client is one session with a drive; Mount shows it as a directory. One
// process may hold several, each with a session of its own. No process may
// open files on a mount that it serves itself.
//
// This package is not a supported API.
package fuseclient

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"agentdrive/chunkserver/chunk"
	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/blockbuf"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/clock"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/internal/unique"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// Config of a mount.
type Config struct {
	Servers []string    // metadata servers
	Network rpc.Network // default: TCP
	// Link is shared with other sessions of this process, and then replaces
	// Servers, Network, Key, Cache and Disk. If it is nil, the session gets its
	// own.
	Link *Link

	// Token (package capability) says what may be mounted. With the cluster's
	// Key instead, the client signs a token for itself.
	Token string
	Key   *trust.Key
	// NewToken, unless nil, replaces a Token that has expired, or whose key was rotated, while the client
	// had no connection. It is called again if it fails with errs.Unavailable.
	NewToken func(context.Context) (string, error)

	Drive      string // its name; with a Token only for messages and CheckName
	CheckName  bool   // refuse a Token that is for another fork or snapshot than Drive
	ExactName  bool   // with CheckName, also one for an unrelated drive
	Path       string // subtree; "" is the token's, "/" the whole drive
	CreatePath bool   // make the subtree when it is missing
	Mode       meta.MountMode
	Strict     bool   // changes are durable before they are answered
	NoLeases   bool   // nothing is cached or buffered, so the session never holds up others
	WriteLog   bool   // frequent syncs go to a write log on the chunk servers
	Dir        string // mount point, shown by status; used by Mount
	Actor      string // names the session below the token's author; unlike metaclient.WithActor, it needs meta.ClusterV5
	AllowOther bool
	Cache      int64 // bytes of block data in memory; default 256 MiB, negative for none
	Disk       DiskCache
	MaxDirty   int    // bytes buffered before writes wait; default 256 MiB
	MaxFiles   int    // inodes whose metadata is cached; default core.DefaultMaxNodes
	Meter      *Meter // the session's metrics; may be nil
	NoRing     bool   // ignored
	Sessions   SessionFiles
	Log        *slog.Logger
	Clock      clock.Clock
	// Holder is the session's scope at the keeper, which keeps the session for
	// the next daemon and may have the previous daemon's: see Client.Inherited.
	// It may be nil. The caller drops it after Close.
	Holder *keeper.Scope
}

// Client is a session with a drive. It implements kernel.Backend.
type Client struct {
	run  *runner
	link *Link // nil if the link is shared
	root atomic.Pointer[meta.Attr]
	sess meta.SessionID
	auth *credentials // guarded by the runner's mu

	path string
	mode meta.MountMode

	scope      *keeper.Scope
	generation uint64 // how many daemons had the session before
}

var _ kernel.Backend = (*Client)(nil)

// Open opens a session. It waits for the servers until ctx ends.
func Open(ctx context.Context, cfg Config) (*Client, error) {
	if cfg.Log == nil {
		cfg.Log = slog.Default()
	}
	if cfg.Clock == nil {
		cfg.Clock = clock.Real{}
	}
	link, signsToken := cfg.Link, cfg.Link == nil && cfg.Key != nil && cfg.Token == ""
	if link != nil {
		cfg.Key = link.cfg.Key
	}
	previous, err := keeper.Load[savedClient](cfg.Holder, keptClient)
	if err != nil {
		return nil, err
	} else if previous != nil {
		cfg.Token = previous.Token
	}
	a, err := parseCredentials(&cfg)
	if err != nil {
		return nil, err
	}
	if signsToken {
		cfg.NewToken = a.signAgain(cfg.Key)
	}
	if link == nil {
		if link, err = NewLink(LinkConfig{
			Servers: cfg.Servers, Network: cfg.Network, Key: cfg.Key, Server: a.server, Cache: cfg.Cache, Disk: cfg.Disk, Log: cfg.Log,
		}); err != nil {
			return nil, err
		}
	}
	explaining := time.AfterFunc(time.Second, func() { link.warnIfUnconfirmed(ctx) })
	c, err := open(ctx, cfg, link, a, previous)
	if errs.Is(err, errs.ReadOnly) && cfg.Mode != meta.ReadOnly { // the drive mirrors a bucket
		cfg.Mode, cfg.CreatePath = meta.ReadOnly, false
		c, err = open(ctx, cfg, link, a, previous)
	}
	explaining.Stop()
	switch {
	case cfg.Link != nil:
		return c, err
	case err != nil:
		return nil, errors.Join(err, link.Close())
	}
	c.link = link
	return c, nil
}

func open(ctx context.Context, cfg Config, link *Link, a *credentials, previous *savedClient) (*Client, error) {
	if err := a.ensureToken(ctx, &cfg, link.client); err != nil {
		return nil, err
	}
	if cfg.Actor != "" && previous == nil {
		if err := checkActor(ctx, link.client, cfg.Actor); err != nil {
			return nil, err
		}
	}
	if a.claims.Drive.IsSnapshot() || previous != nil && previous.ReadOnly {
		cfg.Mode, cfg.CreatePath = meta.ReadOnly, false
	}
	data, err := link.getDataPath(ctx)
	if err != nil {
		return nil, err
	}
	if cfg.CheckName && cfg.Token != "" && previous == nil {
		if err := link.client.CheckTokenName(ctx, a.claims.Group, meta.TokenNameCall{Token: cfg.Token, Name: cfg.Drive, Exact: cfg.ExactName}); err != nil {
			return nil, err
		}
	}
	capa := meta.Capability{Drive: a.claims.Drive, Path: cfg.Path, Mode: cfg.Mode, Token: []byte(a.token)}
	r := &runner{
		log: cfg.Log.With("drive", cfg.Drive), clock: cfg.Clock, client: link.client, data: data, grants: newBlockGrants(cfg.Clock), meter: cfg.Meter,
		id: data.cluster, snapshot: a.claims.Drive.IsSnapshot(), noLeases: cfg.NoLeases, actor: cmp.Or(cfg.Actor, metaclient.Actor(ctx)),
		waiting: map[core.ReqID]waiter{}, changed: make(chan struct{}),
	}
	r.group.Store(a.claims.Group)
	r.drive.Store(uint64(a.claims.Drive))
	r.ctx, r.stop = context.WithCancel(context.Background())
	r.prefetcher.spawn = r.spawn
	r.prefetcher.load = func(ctx context.Context, p *core.Piece) error { return data.prefetch(ctx, r.grants, p) }
	r.readAhead.limit = uint64(max(link.cfg.Cache, 0) / 2)
	r.readAhead.plan = func(ctx context.Context, read core.ReadFile) (*core.FilePlan, error) {
		return resultOf[*core.FilePlan](r.do(callOf(ctx), read))
	}
	r.readAhead.reserve = func(p core.Piece) func(context.Context) error { return data.reserve(r.grants, p) }
	host, err := os.Hostname()
	if err != nil {
		host = "unknown"
	}
	cfg.MaxDirty = cmp.Or(cfg.MaxDirty, defaultMaxDirty)
	cfg.WriteLog = cfg.WriteLog && data.relay.tunnel == nil // each record would cross the link once for each copy, and save no round trip
	r.memory.maxDirty = cfg.MaxDirty
	r.garbage = newGarbagePacer(r.askSpace)
	r.buffers = blockbuf.Pool{Limit: (cfg.MaxDirty + streamWindow) / blockbuf.Size, Reserve: r.reserveBufferLocked}
	contents, err := r.openJournal(cfg.Holder)
	if err != nil {
		r.stop()
		return nil, err
	}
	if r.sessionFile, err = cfg.Sessions.create(cfg.Holder, sessionRecord{Identity: a.server, Cluster: r.id, Group: a.claims.Group}); err != nil {
		r.log.Warn("cannot create the session's file; after a crash, other mounts will wait for it to expire", "err", err)
	}
	r.core = core.New(core.Config{
		Group: a.claims.Group, MaxDirty: cfg.MaxDirty, MaxNodes: cfg.MaxFiles, NewBlockID: newBlockID, Strict: cfg.Strict, IncEpoch: kernel.HasIncEpoch(),
		PromptCloses: promptCloses, Journal: true, Copier: &r.buffers, NoLeases: cfg.NoLeases, WriteLog: cfg.WriteLog && cfg.Mode == meta.ReadWrite,
		SharedFiles: link.files, RenewTogether: cfg.Link != nil, Tunnel: data.relay.tunnel != nil,
		NoMapPrefetch: data.relay.tunnel != nil && cfg.Cache < 0,
		Open: meta.Open{
			Nonce: newBlockID(), Capability: capa, CreatePath: cfg.CreatePath,
			Client: meta.ClientInfo{Host: host, PID: uint32(os.Getpid()), Dir: cfg.Dir},
		},
	})
	cfg.Meter.add(r)
	c := &Client{run: r, auth: a, path: cfg.Path, mode: cfg.Mode, scope: cfg.Holder}
	r.onRoot = c.followRootLocked
	if cfg.NewToken != nil {
		r.onStream = func(ctx context.Context, server string) error { return c.renewIfOutdated(ctx, server, cfg.NewToken) }
	}
	if cfg.WriteLog && cfg.Mode == meta.ReadWrite {
		r.writeLog.c, r.writeLog.updateLock = c, semaphore.NewWeighted(1)
	}
	if previous != nil {
		c.root.Store(&previous.Root)
		c.sess, c.generation = contents.Inherit.Session.Session, previous.Generation+1
		r.takeover.Store(&takeover{contents: contents, flushed: make(chan struct{}), pending: map[requestKey]inheritedRequest{}})
		return c, c.save()
	}
	r.step(core.Tick{}) // makes the core connect
	w, err := r.awaitWelcome(ctx)
	if err != nil {
		r.close()
		return nil, err
	}
	c.root.Store(&w.Root)
	c.sess = w.Session
	if !w.Root.IsDir() { // the mount would succeed, and every call on it would fail
		err := errs.E("mount.open", errs.NotDir, cfg.Path+" is not a directory on the drive", nil).
			WithHint("name a directory; symbolic links are not followed there")
		return nil, errors.Join(err, c.Close(ctx))
	}
	return c, c.save()
}

func newBlockID() chunk.BlockID { return unique.ID() }

// LogFD returns -1.
//
// Deprecated: the log is kept for the next daemon through Config.Holder.
func (c *Client) LogFD() int { return -1 }

// Root is the directory at which the session is rooted.
func (c *Client) Root() meta.Attr { return *c.root.Load() }

// RootIno implements kernel.RootBackend.
func (c *Client) RootIno() meta.Ino { return c.root.Load().Ino }

// followRootLocked takes the root of a later session, which has resolved the path again.
func (c *Client) followRootLocked(root meta.Attr) {
	if old := c.root.Load(); old == nil || old.Ino == root.Ino || !root.IsDir() {
		return
	}
	c.root.Store(&root)
	if err := c.save(); err != nil {
		c.run.log.Warn("cannot record the mount's new root for the next daemon", "err", err)
	}
}

// IsSnapshot reports whether the drive is a snapshot. Its session and its mount
// are then read-only, whatever their Mode. It implements kernel.SnapshotBackend.
func (c *Client) IsSnapshot() bool { return c.run.snapshot }

// Mode is what the session may do.
func (c *Client) Mode() meta.MountMode { return c.mode }

// Session is the id of the first session.
func (c *Client) Session() meta.SessionID { return c.sess }

// State returns the session's state and a description, for status.
func (c *Client) State() (core.State, string) {
	c.run.mu.Lock()
	defer c.run.mu.Unlock()
	text := c.run.state.Text
	if c.run.state.Err != nil {
		text += ": " + c.run.state.Err.Error()
	}
	return c.run.state.State, text
}

// Stats returns the session's statistics. It scans the inode table, so it is
// too slow to call for every operation.
func (c *Client) Stats() core.Stats {
	return c.run.stats()
}

// Unpublished returns how many files have data that the servers do not have
// yet, and how many bytes that is.
func (c *Client) Unpublished() (files, bytes int) {
	s := c.run.stats()
	return s.UnpublishedFiles, s.UnpublishedBytes
}

// Lost returns an errs.IO error if acknowledged changes were lost at any time
// since Open: with an expired session, or because a block could not be stored.
func (c *Client) Lost() error {
	c.run.mu.Lock()
	defer c.run.mu.Unlock()
	return c.run.core.Lost()
}

// Attach implements kernel.Backend.
func (c *Client) Attach(n kernel.Notifier) { c.run.attach(n) }

// Do implements kernel.Backend.
func (c *Client) Do(call *kernel.Call, op any) core.Answer { return c.run.do(call, op) }

// BorrowsWrites implements kernel.WriteBorrower.
func (c *Client) BorrowsWrites() {}

// Exec runs an operation that does not come from the kernel.
func (c *Client) Exec(op any) (any, error) {
	a := c.run.do(nil, op)
	return a.Result, a.Err
}

// ReadData implements kernel.Backend.
func (c *Client) ReadData(call *kernel.Call, plan *core.FilePlan, dst []byte) (int, error) {
	scattered := c.run.readAhead.observe(c.run.ctx, plan)
	return c.run.data.readPlan(c.run.ctx, call, c.run.grants, plan, scattered, dst)
}

// Forget implements kernel.Backend.
func (c *Client) Forget(ino meta.Ino, n uint64) { c.run.step(core.Forget{Ino: ino, N: n}) }

// OpenFile implements kernel.Backend.
func (c *Client) OpenFile(ino meta.Ino) (keep bool) {
	return c.run.openFile(ino, core.OpenFile{Ino: ino})
}

// OpenWriteOnly implements kernel.WriteOnlyOpener.
func (c *Client) OpenWriteOnly(ino meta.Ino) (keep bool) {
	return c.run.openFile(ino, core.OpenWriteOnly{Ino: ino})
}

// OpenDatabase implements kernel.DatabaseBackend.
func (c *Client) OpenDatabase(d core.Database) (usesLease bool) {
	c.run.mu.Lock()
	defer c.run.mu.Unlock()
	c.run.stepLocked(d)
	return c.run.core.CanTakeTurns()
}

// CloseFile implements kernel.Backend.
func (c *Client) CloseFile(ino meta.Ino) { c.run.step(core.CloseFile{Ino: ino}) }

// Sync publishes all buffered changes and returns nil once they are durable.
func (c *Client) Sync(ctx context.Context) error {
	return c.run.do(kernel.NewCall(ctx.Done(), 0), core.SyncAll{}).Err
}

// Drain is Sync for an operator or an unmount: the drive's rate limits delay it only briefly.
func (c *Client) Drain(ctx context.Context) error {
	defer c.run.drain()()
	return c.Sync(ctx)
}

// Close publishes all buffered changes and ends the session. If ctx ends first,
// unpublished changes are lost and the error says so.
func (c *Client) Close(ctx context.Context) error {
	if log := &c.run.writeLog; log.c != nil {
		done := c.run.drain()
		_, _ = log.update(ctx, false) // otherwise the leader closes it
		done()
	}
	err := c.run.do(kernel.NewCall(ctx.Done(), 0), core.Shutdown{}).Err
	c.run.close()
	if c.link != nil {
		err = errors.Join(err, c.link.Close())
	}
	return err
}
