package session

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	"agentdrive/cmd/internal/plane"
	"agentdrive/fuseclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/remote"
	"agentdrive/internal/retry"
)

// accountNetwork is the rpc.Network of one session of an account. It tunnels through the API's
// port, and keeps the session's short-lived token fresh.
type accountNetwork struct {
	account *plane.Client
	drive   string
	traffic

	client  atomic.Pointer[fuseclient.Client] // nil while the session is being opened
	renewAt atomic.Int64                      // Unix nanoseconds; the wall clock, unlike the monotonic one, runs while a laptop sleeps

	living  context.Context // until the session is closed, or the key is refused
	end     context.CancelCauseFunc
	closing sync.Once
}

var _ fuseclient.TunnelNetwork = (*accountNetwork)(nil)

// open is Target.Open.
func (n *accountNetwork) open(ctx context.Context, cfg fuseclient.Config) (*fuseclient.Client, error) {
	grant, err := patiently(ctx, func(ctx context.Context) (remote.Grant, error) { return n.account.Grant(ctx, n.drive) })
	if err != nil {
		return nil, err
	}
	// A session whose first tunnel fails would wait until ctx ends, and then not know why.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	probed := make(chan error, 1)
	go func() {
		err := n.probe(ctx, grant.Servers)
		probed <- err
		if err != nil {
			cancel()
		}
	}()
	n.living, n.end = context.WithCancelCause(context.Background())
	cfg.Network, cfg.Servers, cfg.Token = n, grant.Servers, grant.Token
	cfg.NewToken = func(ctx context.Context) (string, error) {
		grant, err := n.account.Grant(ctx, n.drive)
		return grant.Token, err
	}
	if cfg.Log != nil { // errors name the addresses of storage servers, which the user cannot reach
		cfg.Log = cfg.Log.With("through", n.account.API)
	}
	client, err := fuseclient.Open(ctx, cfg)
	if err != nil {
		n.stop()
		return nil, cmp.Or(<-probed, err)
	}
	if !client.Inherited() { // otherwise it has the token of the previous daemon
		n.schedule(grant)
	}
	n.client.Store(client)
	go n.keepFresh(client)
	return client, nil
}

func (n *accountNetwork) stop() { n.end(nil) }

func (n *accountNetwork) refusal() error {
	if cause := context.Cause(n.living); errors.Is(cause, plane.ErrKeyRefused) {
		return cause
	}
	return nil
}

// closeClient closes the session once, whether its owner or a refusal comes first.
func (n *accountNetwork) closeClient(ctx context.Context) (err error) {
	n.closing.Do(func() { err = n.client.Load().Close(ctx) })
	return err
}

// probe succeeds if a tunnel to one of the servers can be opened.
func (n *accountNetwork) probe(ctx context.Context, servers []string) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	_, err := patiently(ctx, func(ctx context.Context) (_ struct{}, err error) {
		results := make(chan error, len(servers))
		for _, address := range servers {
			go func() {
				conn, err := n.account.DialServer(ctx, address)
				if err == nil {
					conn.Close()
				}
				results <- err
			}()
		}
		for range servers {
			if err = <-results; err == nil {
				break
			}
		}
		return struct{}{}, err
	})
	return err
}

// keepFresh renews the token while the session lives. If the key was refused, it closes the session, whose
// calls would otherwise wait for ever for a tunnel.
func (n *accountNetwork) keepFresh(client *fuseclient.Client) {
	ctx := n.living
	for retry.Sleep(ctx, time.Second) == nil && !client.Over() {
		attempt, cancel := context.WithTimeout(ctx, ReachTimeout)
		_ = n.renewIfDue(attempt) // it is tried again, and the servers end a session whose token has expired
		cancel()
	}
	if n.refusal() != nil {
		_ = n.closeClient(ctx) // nothing can be published any more
	}
}

func (n *accountNetwork) schedule(g remote.Grant) {
	n.renewAt.Store(time.Now().Add(time.Duration(g.Seconds) * time.Second / 3).UnixNano())
}

func (n *accountNetwork) renewIfDue(ctx context.Context) error {
	client := n.client.Load()
	if client == nil || time.Now().UnixNano() < n.renewAt.Load() {
		return nil
	}
	grant, err := n.account.Grant(ctx, n.drive)
	if err != nil {
		return n.noteRefusal(err)
	}
	defer n.schedule(grant)
	return client.SetToken(grant.Token)
}

func (n *accountNetwork) noteRefusal(err error) error {
	if errors.Is(err, plane.ErrKeyRefused) {
		n.end(err)
	}
	return err
}

// Dial implements rpc.Network. After a sleep or an outage it renews the token first, because the
// servers would refuse an expired one for good. If the account has lost its access, they should.
func (n *accountNetwork) Dial(ctx context.Context, address string) (net.Conn, error) {
	if err := n.renewIfDue(ctx); errs.Is(err, errs.Unavailable) || errs.Is(err, errs.Timeout) {
		return nil, errs.E("", errs.Unavailable, "", err)
	}
	conn, err := n.account.DialServer(ctx, address)
	if err != nil {
		return nil, n.noteRefusal(err)
	}
	return n.track(conn, address), nil
}

// Disconnect implements fuseclient.TunnelNetwork.
func (n *accountNetwork) Disconnect(addresses []string) {
	plane.CloseIdleConnections() // the next tunnel would use one
	n.closeConns(addresses)
}

// Listen implements rpc.Network.
func (n *accountNetwork) Listen(string) (net.Listener, error) {
	return nil, errs.E("", errs.Unsupported, "cannot listen through the API", nil)
}

// ProxyAddress tells the disk cache whether the servers are on this host.
func (n *accountNetwork) ProxyAddress() string {
	u, err := url.Parse(n.account.API)
	if err != nil {
		return ""
	}
	return net.JoinHostPort(u.Hostname(), u.Port())
}
