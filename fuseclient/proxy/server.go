// Package proxy lets a client reach all servers of a cluster through one address.
//
// The protocol is HTTP/1.1. GET /v1/servers lists the metadata servers, and CONNECT
// opens a tunnel to a server in the cluster map. A tunnel carries only TLS, which the
// client and the server terminate, so the proxy holds no authority.
//
// This package is not a supported API.
package proxy

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"agentdrive/internal/obs"
	"agentdrive/internal/retry"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/meta"
)

const (
	serversPath = "/v1/servers"
	serverName  = "agentdrive-proxy"

	requestTimeout = 10 * time.Second // for a client to send its request, and to begin TLS
	dialTimeout    = 3 * time.Second
	mapTimeout     = 2 * time.Second
	mapPause       = time.Second     // between fetches that clients cause
	mapTTL         = 5 * time.Second // then the map is fetched again in the background
	tlsHandshake   = 0x16            // first byte of a TLS connection
)

// Server is a proxy.
type Server struct {
	Network rpc.Network
	Map     func(context.Context) (*meta.MapReply, error) // fetches the cluster map
	Log     *slog.Logger
	Metrics *obs.Registry

	open    *obs.Gauge
	refused *obs.Counter

	fetching sync.Mutex // guards fetched; held while the map is fetched
	fetched  time.Time

	mu      sync.Mutex // guards the lists; leaf
	meta    []string
	members []string
}

// Serve answers on l until ctx ends, and then closes l and all tunnels.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	s.open = s.Metrics.Gauge("agentdrive_proxy_tunnels", "Open connections between clients and servers")
	s.refused = s.Metrics.Counter("agentdrive_proxy_refused_total", "Requests for an address that is not a server of the cluster, or without TLS")
	var background sync.WaitGroup
	defer background.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	srv := &http.Server{
		Handler: s, ReadTimeout: requestTimeout, MaxHeaderBytes: 4 << 10,
		BaseContext: func(net.Listener) context.Context { return ctx },
		ErrorLog:    slog.NewLogLogger(s.Log.Handler(), slog.LevelWarn),
	}
	background.Go(func() {
		defer srv.Close()
		for ctx.Err() == nil {
			s.refresh(ctx)
			_ = retry.Sleep(ctx, mapTTL)
		}
	})
	if err := srv.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// refresh fetches the map, unless that has just been tried. The last one stays in
// force while the metadata servers are down.
func (s *Server) refresh(ctx context.Context) {
	s.fetching.Lock()
	defer s.fetching.Unlock()
	if time.Since(s.fetched) < mapPause {
		return
	}
	fetch, cancel := context.WithTimeout(ctx, mapTimeout)
	defer cancel()
	m, err := s.Map(fetch)
	s.fetched = time.Now()
	if err != nil {
		if ctx.Err() == nil {
			s.Log.Warn("cannot fetch the cluster map", "err", err)
		}
		return
	}
	var addrs []string
	for _, server := range slices.Concat(m.MetaServers, m.ChunkServers) {
		addrs = append(addrs, server.Address)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.meta, s.members = addrs[:len(m.MetaServers)], addrs
}

func (s *Server) addresses() (meta, members []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.meta, s.members
}

// ServeHTTP implements http.Handler.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Server", serverName)
	w.Header().Set("Connection", "close")
	connect := r.Method == http.MethodConnect
	if !connect && (r.Method != http.MethodGet || r.RequestURI != serversPath) {
		http.Error(w, "this is an Agent Drive proxy; use it with `agentdrive mount --proxy`", http.StatusNotFound)
		return
	}
	meta, members := s.addresses()
	if len(members) == 0 || connect && !slices.Contains(members, r.RequestURI) {
		s.refresh(r.Context()) // the server may be new
		meta, members = s.addresses()
	}
	switch {
	case len(members) == 0:
		http.Error(w, "the proxy cannot reach the metadata servers", http.StatusServiceUnavailable)
	case !connect:
		_ = json.NewEncoder(w).Encode(meta) // the client notices
	case !slices.Contains(members, r.RequestURI):
		s.refused.Inc()
		http.Error(w, r.RequestURI+" is not a server of the cluster", http.StatusForbidden)
	default:
		s.tunnel(w, r)
	}
}

func (s *Server) tunnel(w http.ResponseWriter, r *http.Request) {
	dial, cancel := context.WithTimeout(r.Context(), dialTimeout)
	defer cancel()
	server, err := s.Network.Dial(dial, r.RequestURI)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
		return
	}
	defer server.Close()
	client, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	defer client.Close()
	defer context.AfterFunc(r.Context(), func() { client.Close() })()
	client.SetDeadline(time.Now().Add(requestTimeout))
	if _, err := io.WriteString(client, "HTTP/1.1 200 OK\r\nServer: "+serverName+"\r\n\r\n"); err != nil {
		return
	}
	// Servers accept plain connections from their own host, which the client is not.
	if first, err := buffered.Peek(1); err != nil {
		return
	} else if first[0] != tlsHandshake {
		s.refused.Inc()
		return
	}
	client.SetDeadline(time.Time{})
	if _, err := io.CopyN(server, buffered, int64(buffered.Reader.Buffered())); err != nil {
		return
	}
	s.open.Add(1)
	defer s.open.Add(-1)
	done := make(chan struct{}, 2)
	relay := func(to, from net.Conn) {
		_, _ = io.Copy(to, from) // both ends notice a broken connection
		done <- struct{}{}
	}
	go relay(server, client)
	go relay(client, server)
	<-done
}
