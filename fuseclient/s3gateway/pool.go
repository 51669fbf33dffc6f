package s3gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/versity/versitygw/s3err"

	"agentdrive/fuseclient"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

const (
	sessionIdle  = 10 * time.Second
	openTimeout  = 30 * time.Second
	closeTimeout = 5 * time.Second
)

// pool shares a session between the requests that have the same rights. Sessions take no
// leases, so every call sees the current state, and a killed gateway delays no mount.
type pool struct {
	cfg     Config
	link    *fuseclient.Link
	ctx     context.Context // ends at close
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu       sync.Mutex // guards the fields below, and users and idleSince of each session; leaf
	current  map[rights]*session
	released chan struct{} // closed and replaced when there may be room
}

type rights struct {
	token meta.TokenID
	drive meta.DriveID
	path  string
	mode  meta.MountMode

	author, actor string // a session has one
}

type session struct {
	rights rights
	ready  chan struct{} // closed when client and err are set
	client *fuseclient.Client
	err    error

	users     int
	idleSince time.Time
	idle      *time.Timer
}

func newPool(cfg Config) (*pool, error) {
	link, err := fuseclient.NewLink(fuseclient.LinkConfig{
		Servers: cfg.Servers, Network: cfg.Network, Server: cfg.Key.Public(), Cache: blockCache, Log: cfg.Log,
	})
	if err != nil {
		return nil, err
	}
	cfg.MaxSessions = cmp.Or(cfg.MaxSessions, 256)
	p := &pool{cfg: cfg, link: link, current: map[rights]*session{}, released: make(chan struct{})}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	return p, nil
}

// acquire returns a session that the caller must release.
func (p *pool) acquire(ctx context.Context, claims capability.Claims) (*session, error) {
	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	s, released := p.reserve(claims)
	for ; s == nil; s, released = p.reserve(claims) {
		select {
		case <-released:
		case <-ctx.Done():
			return nil, s3err.GetAPIError(s3err.ErrSlowDown)
		case <-p.ctx.Done():
			return nil, errs.E("", errs.Unavailable, "the endpoint is shutting down", nil)
		}
	}
	<-s.ready
	if s.err != nil {
		p.release(s, false)
		return nil, s.err
	}
	return s, nil
}

// reserve returns a session, or a channel on which to wait for room.
func (p *pool) reserve(claims capability.Claims) (*session, <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	key := rights{claims.ID, claims.Drive, claims.Path, claims.Mode, claims.Labels[meta.LabelAuthor], claims.Labels[meta.LabelActor]}
	s := p.current[key]
	if p.ctx.Err() != nil || s == nil && len(p.current) >= p.cfg.MaxSessions && !p.evictLocked() {
		return nil, p.released
	}
	if s == nil {
		s = &session{rights: key, ready: make(chan struct{}), idle: time.NewTimer(sessionIdle)}
		p.current[key] = s
		p.running.Go(func() { p.run(s, claims) })
	}
	s.users++
	return s, nil
}

// evictLocked closes the session that has been idle longest, if there is one.
func (p *pool) evictLocked() bool {
	var oldest *session
	for _, s := range p.current {
		if s.users == 0 && (oldest == nil || s.idleSince.Before(oldest.idleSince)) {
			oldest = s
		}
	}
	if oldest != nil {
		delete(p.current, oldest.rights)
		oldest.idle.Reset(0)
	}
	return oldest != nil
}

// release ends one use of a session. Unless it is reusable, later requests get another.
func (p *pool) release(s *session, reusable bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s.users, s.idleSince = s.users-1, time.Now()
	if !reusable && p.current[s.rights] == s {
		delete(p.current, s.rights)
	}
	if p.current[s.rights] == s {
		s.idle.Reset(sessionIdle)
	} else {
		s.idle.Reset(0)
	}
	close(p.released)
	p.released = make(chan struct{})
}

// run opens a session, and closes it when it is idle.
func (p *pool) run(s *session, claims capability.Claims) {
	s.client, s.err = p.open(claims)
	close(s.ready)
	if s.err != nil {
		return
	}
	for unused := false; !unused && p.ctx.Err() == nil; {
		select {
		case <-s.idle.C:
		case <-p.ctx.Done():
		}
		p.mu.Lock()
		if unused = s.users == 0; unused && p.current[s.rights] == s {
			delete(p.current, s.rights)
		}
		p.mu.Unlock()
	}
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	if err := s.client.Close(ctx); err != nil { // it buffers nothing, and will expire
		p.cfg.Log.Debug("cannot close a session of the S3 endpoint", "err", err)
	}
}

func (p *pool) open(claims capability.Claims) (*fuseclient.Client, error) {
	token, err := capability.Sign(p.cfg.Key, claims)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(p.ctx, openTimeout)
	defer cancel()
	client, err := fuseclient.Open(ctx, fuseclient.Config{
		Link: p.link, Token: token, Drive: fmt.Sprint(claims.Drive), Mode: claims.Mode, CreatePath: claims.Mode != meta.ReadOnly,
		NoLeases: true, Dir: meta.GatewayDir, Log: slog.New(errorsOnly{p.cfg.Log.Handler()}),
	})
	if err != nil {
		return nil, err
	}
	if err := client.RequireVersion(ctx, meta.GateS3Endpoint); err != nil {
		return nil, errors.Join(err, client.Close(ctx))
	}
	return client, nil
}

// errorsOnly omits the start, end and refusal of every session from the log.
type errorsOnly struct{ slog.Handler }

func (h errorsOnly) Enabled(ctx context.Context, level slog.Level) bool {
	return level >= slog.LevelError && h.Handler.Enabled(ctx, level)
}

func (h errorsOnly) WithAttrs(attrs []slog.Attr) slog.Handler {
	return errorsOnly{h.Handler.WithAttrs(attrs)}
}

func (p *pool) close() error {
	p.mu.Lock()
	p.cancel()
	p.mu.Unlock()
	p.running.Wait()
	return p.link.Close()
}
