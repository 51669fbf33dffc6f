package replica

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"strings"
	"sync/atomic"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/keepalive"
	"agentdrive/internal/errs"
	"agentdrive/internal/relay"
	"agentdrive/internal/remote"
	"agentdrive/internal/retry"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
)

const (
	// HealthPath is answered by each replica itself, on its API listeners.
	HealthPath = "/healthz"

	// listenerHeader names the listener at which a forwarded request arrived.
	listenerHeader = "X-Agentdrive-Listener"
	clientHeader   = "X-Agentdrive-Client" // its RemoteAddr
	tlsSuffix      = "+tls"

	leaderWait  = 10 * time.Second
	dialTimeout = time.Second
)

// Router passes each request to the services of the leader, in this process or another.
type Router struct {
	election *Election
	key      *trust.Key
	proxy    httputil.ReverseProxy
	leading  chan struct{} // closed once local is set
	local    map[string]http.Handler

	follower http.Handler  // of gateway requests; may be nil
	settings string        // see Member.Gateway
	warned   atomic.Uint64 // the last term whose leader had others
}

// NewRouter returns a router that forwards until Lead is called.
func NewRouter(e *Election, key *trust.Key) *Router {
	r := &Router{election: e, key: key, leading: make(chan struct{}), local: map[string]http.Handler{slotsListener: http.NotFoundHandler()}}
	r.proxy = httputil.ReverseProxy{
		FlushInterval: relay.FlushInterval, BufferPool: relay.Buffers{},
		ErrorLog: slog.NewLogLogger(e.Log.Handler(), slog.LevelDebug),
		Rewrite: func(p *httputil.ProxyRequest) {
			// Connections are pooled by host, so a new term gets new ones.
			p.Out.URL.Scheme, p.Out.URL.Host = "http", fmt.Sprint("term-", e.Leader().Term)
			p.Out.Host, p.Out.URL.RawQuery = p.In.Host, p.In.URL.RawQuery
			p.Out.Header.Set(clientHeader, p.In.RemoteAddr)
			PassCaller(p.Out, key)
			for _, name := range []string{"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto", listenerHeader} {
				if values, ok := p.In.Header[name]; ok {
					p.Out.Header[name] = values
				}
			}
		},
		Transport: &http.Transport{DialContext: r.dialLeader, DisableCompression: true, MaxIdleConnsPerHost: 256, IdleConnTimeout: time.Minute},
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
			if !errs.Is(err, errs.NotLeader) {
				err = errs.E("", errs.Unavailable, "the connection to the control plane's leader was lost; the request may have been carried out", err)
			}
			writeError(w, err)
		},
	}
	return r
}

// Lead makes this process serve all requests.
func (r *Router) Lead(restAPI, gateway http.Handler) {
	r.local["api"], r.local["gateway"] = restAPI, gateway
	close(r.leading)
}

const hintTakeOver = "if that host and its sandboxes are gone for good, run `agentdrive setup --controlplane --take-over` on this host, " +
	"or without systemd restart this control plane with --take-over"

// dialLeader waits out an election. No byte of the request has been sent yet.
func (r *Router) dialLeader(ctx context.Context, _, _ string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, leaderWait)
	defer cancel()
	for {
		l, current := r.election.follow()
		if l.Term != 0 && l.Address == "" {
			return nil, errs.E("", errs.NotLeader, "the control plane on "+l.Host+" is the leader", nil).
				WithHint("send requests there, or start it with --peer-listen; " + hintTakeOver)
		}
		if l.Term != 0 && !l.Resigned {
			attempt, cancel := context.WithTimeout(ctx, dialTimeout)
			conn, err := rpc.DialMutual(attempt, l.Address, r.key, r.key.Public())
			cancel()
			if err == nil {
				// A leader that hangs would keep its requests waiting for ever.
				return leaderConn{conn, context.AfterFunc(current, func() { conn.Close() })}, nil
			}
		}
		if retry.Sleep(ctx, 50*time.Millisecond) != nil {
			err := errs.E("", errs.NotLeader, "the control plane's leader on "+l.Host+" does not answer", nil)
			if l.Site != r.election.Self.Site {
				err = err.WithHint("start it; " + hintTakeOver)
			}
			return nil, err
		}
	}
}

type leaderConn struct {
	net.Conn
	stop func() bool
}

func (c leaderConn) Close() error {
	c.stop()
	return c.Conn.Close()
}

// API is the handler of the REST API's listeners.
func (r *Router) API() http.Handler { return keepalive.Handler(remote.OriginHeader, r.public("api")) }

// Gateway is the handler of the gateway's listeners.
func (r *Router) Gateway() http.Handler {
	return keepalive.Handler(remote.GatewayHeader, r.public("gateway"))
}

func (r *Router) public(listener string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if listener == "api" && req.URL.Path == HealthPath {
			r.health(w)
			return
		}
		req = withCaller(req, r.key)
		if r.elected(req.Context()) {
			r.serveLocally(listener, w, req)
			return
		}
		if listener == "gateway" && r.servesGateway() {
			r.follower.ServeHTTP(w, req)
		} else {
			r.forward(listener, w, req)
		}
	})
}

func (r *Router) forward(listener string, w http.ResponseWriter, req *http.Request) {
	req.Header.Set(listenerHeader, listener)
	if req.TLS != nil {
		req.Header.Set(listenerHeader, listener+tlsSuffix)
	}
	_ = http.NewResponseController(w).EnableFullDuplex() // HTTP/2 always is
	r.proxy.ServeHTTP(w, req)
}

// elected waits until the replica has learned who leads.
func (r *Router) elected(ctx context.Context) bool {
	for r.election.Leader().Term == 0 && retry.Sleep(ctx, 10*time.Millisecond) == nil {
	}
	return r.election.Leader().Member == r.election.Self
}

func (r *Router) serveLocally(listener string, w http.ResponseWriter, req *http.Request) {
	select {
	case <-r.leading:
		r.local[listener].ServeHTTP(w, req)
	case <-req.Context().Done():
	}
}

func (r *Router) health(w http.ResponseWriter) {
	switch l := r.election.Leader(); {
	case l.Term == 0:
		http.Error(w, "starting", http.StatusServiceUnavailable)
	case l.Member == r.election.Self:
		fmt.Fprintln(w, "leader")
	default:
		fmt.Fprintln(w, "follower")
	}
}

// Peer is the handler of the listener that other replicas forward to.
func (r *Router) Peer() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		listener, secure := strings.CutSuffix(req.Header.Get(listenerHeader), tlsSuffix)
		if listener != "api" && listener != "gateway" && listener != slotsListener {
			writeError(w, errs.E("", errs.Invalid, "this address is for other control plane replicas", nil))
			return
		}
		req = withCaller(req, r.key)
		req.RemoteAddr = req.Header.Get(clientHeader)
		req.Header.Del(clientHeader)
		req.Header.Del(listenerHeader)
		if !secure {
			req.TLS = nil // services ask about the client's connection
		}
		// The sender may know of this replica's election before the replica does.
		ctx, cancel := context.WithTimeout(req.Context(), leaderWait)
		defer cancel()
		select {
		case <-r.leading:
			r.local[listener].ServeHTTP(w, req)
		case <-ctx.Done():
			writeError(w, errs.E("", errs.NotLeader, "the control plane is electing a leader; try again", nil))
		}
	})
}

// writeError answers in place of the leader, and marks the answer as not being a proxy's.
func writeError(w http.ResponseWriter, err error) {
	w.Header().Set(remote.OriginHeader, "1")
	api.WriteError(w, err)
}
