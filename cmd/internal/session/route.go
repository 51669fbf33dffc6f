package session

import (
	"context"
	"time"

	"agentdrive/cmd/internal/plane"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/mountd"
	"agentdrive/fuseclient/proxy"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/internal/rpc"
)

// ReachTimeout is how long a new session waits for its proxy or the API, and for a chunk server.
const ReachTimeout = 10 * time.Second

// Target is a drive, the way to its servers, and the credentials.
type Target struct {
	mountd.Config
	// Account, unless nil, takes the place of Servers, Proxy, Token and Key.
	Account *plane.Client
	// NewToken reads the file of Token again. It is nil without such a file.
	NewToken func(context.Context) (string, error)
}

// Session is a client of a Target.
type Session struct {
	*fuseclient.Client
	account *accountNetwork // nil without an account
}

// Refusal returns an error if the session has ended because the account's API key is no longer good.
func (s Session) Refusal() error {
	if s.account == nil {
		return nil
	}
	return s.account.refusal()
}

// Over is true after a Refusal too.
func (s Session) Over() bool { return s.Client.Over() || s.Refusal() != nil }

// Close also stops renewing an account's token.
func (s Session) Close(ctx context.Context) error {
	if s.account == nil {
		return s.Client.Close(ctx)
	}
	defer s.account.stop()
	return s.account.closeClient(ctx)
}

// Open opens a session with the network, servers and credentials of the target, and the rest of cfg.
func (t Target) Open(ctx context.Context, cfg fuseclient.Config) (s Session, err error) {
	if t.Account != nil {
		s.account = &accountNetwork{account: t.Account, drive: t.Drive}
		s.Client, err = s.account.open(ctx, cfg)
		return s, err
	}
	if cfg.Network, cfg.Servers, err = connectVia(ctx, t.Servers, t.Proxy); err != nil {
		return s, err
	}
	if t.SessionDir != "" {
		go EndAbandoned(ctx, t.SessionDir)
	}
	cfg.Token, cfg.Key, cfg.CheckName, cfg.Sessions = t.Token, t.Key, true, fuseclient.SessionFiles{Dir: t.SessionDir, Proxy: t.Proxy}
	cfg.NewToken = t.NewToken
	s.Client, err = fuseclient.Open(ctx, cfg)
	return s, err
}

// connectVia returns the network and the metadata servers of a client. If via names
// a proxy, both come from there.
func connectVia(ctx context.Context, servers []string, via string) (rpc.Network, []string, error) {
	if via == "" {
		return rpc.TCP{}, servers, nil
	}
	network, err := proxy.NewNetwork(via)
	if err != nil {
		return nil, nil, err
	}
	servers, err = patiently(ctx, network.Servers)
	if errs.Is(err, errs.Unavailable) {
		err = errs.E("", errs.Unavailable, "", err).WithHint("check that `agentdrive proxy` runs at that address, and see its log")
	}
	return network, servers, err
}

// patiently repeats a request for ReachTimeout while its server is unavailable.
func patiently[T any](ctx context.Context, request func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, ReachTimeout)
	defer cancel()
	var failure error
	for {
		reply, err := request(ctx)
		if !errs.Is(err, errs.Unavailable) && !errs.Is(err, errs.Timeout) {
			return reply, err
		}
		if failure == nil || ctx.Err() == nil {
			failure = err
		}
		if retry.Sleep(ctx, 100*time.Millisecond) != nil {
			return reply, errs.E("", errs.Unavailable, "", failure)
		}
	}
}

// EndAbandoned ends the sessions of dead daemons, unless they expire first.
func EndAbandoned(ctx context.Context, dir string) {
	ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()
	fuseclient.EndAbandoned(ctx, dir, func(via string) (rpc.Network, error) {
		if via == "" {
			return rpc.TCP{}, nil
		}
		return proxy.NewNetwork(via)
	})
}
