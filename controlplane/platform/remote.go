package platform

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/coder/websocket"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/internal/keepalive"
	"agentdrive/controlplane/internal/requestbody"
	"agentdrive/controlplane/internal/service/drive"
	"agentdrive/internal/errs"
	"agentdrive/internal/remote"
	"agentdrive/internal/retry"
	"agentdrive/internal/rpc"
	"agentdrive/internal/rpc/rpcerr"
	"agentdrive/metaserver/meta"
)

const (
	maxRemoteCall  = 4 << 20          // bytes
	tunnelPatience = 10 * time.Second // for reaching the server, and for the client to begin TLS
	tunnelRecheck  = 2 * time.Second  // between checks that the key of an open tunnel is still good
	tlsHandshake   = 0x16             // first byte of a TLS connection
)

// markOrigin adds remote.OriginHeader to all responses.
func markOrigin(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set(remote.OriginHeader, "1")
		next.ServeHTTP(w, r)
	})
}

// withRemote serves command lines that have only an API key: see package remote.
func (p *Platform) withRemote(next http.Handler) http.Handler {
	if p.drives.Meta == nil {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		method, isCall := strings.CutPrefix(r.URL.Path, "/v0"+remote.CallPath)
		if isCall = isCall && r.Method == http.MethodPost; !isCall && r.URL.Path != "/v0"+remote.TunnelPath {
			next.ServeHTTP(w, r)
			return
		}
		who, err := p.account(r)
		if err == nil && isCall {
			p.callHandler(who, method).ServeHTTP(w, r)
		} else if err == nil {
			err = p.serveTunnel(w, r)
		}
		if err != nil {
			api.WriteError(w, err)
		}
	})
}

// account authenticates a request. Workloads get their drives as mounts instead.
func (p *Platform) account(r *http.Request) (identity.Principal, error) {
	who, err := p.Directory.Authenticate(r, r.Header.Get("X-Blaxel-Workspace"))
	if err == nil && who.Role == identity.RoleWorkload {
		err = errs.E("", errs.Access, "a program in "+who.Place+" needs an API key for this operation: set BL_API_KEY in its environment", nil)
	}
	return who, err
}

// callHandler keeps a slow call alive, also for command lines that do not know remote.LateHeader.
func (p *Platform) callHandler(who identity.Principal, method string) http.Handler {
	h := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := p.serveCall(w, r, who, method); err != nil {
			api.WriteError(w, err)
		}
	})
	if method == meta.CallFeed { // its wait is short, and may end with a refusal of the key
		return h
	}
	return keepalive.JSON(h)
}

func (p *Platform) serveCall(w http.ResponseWriter, r *http.Request, who identity.Principal, method string) error {
	body, err := requestbody.Read(w, r, http.MaxBytesReader(w, r.Body, maxRemoteCall))
	if errors.Is(err, requestbody.ErrNoMemory) {
		return err
	}
	var in remote.Request
	if err == nil {
		err = json.Unmarshal(body, &in)
	}
	if err != nil {
		return errs.Invalidf("invalid request: %v", err)
	}
	var out remote.Response
	if method == remote.CallAccount {
		base := "http://" + r.Host
		if r.TLS != nil || r.Header.Get("X-Forwarded-Proto") == "https" {
			base = "https://" + r.Host
		}
		out.Reply, err = json.Marshal(remote.Account{
			Name: drive.Author(who), Workspace: who.Workspace, Role: string(who.Role), Gateway: p.gatewayURL(base), Region: p.Regions.Default(),
		})
	} else {
		out.Reply, err = drive.Relay(r.Context(), p.drives, who, method, in)
	}
	if method == meta.CallFeed { // it waits for changes, and the key may be gone by now
		if _, err := p.account(r); err != nil {
			return err
		}
	}
	out.Error = rpcerr.NewRecord(err)
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(out) // fails only if the client has gone
	return nil
}

// dialStorage connects to a server in the cluster map, and to nothing else.
func (p *Platform) dialStorage(ctx context.Context, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, tunnelPatience)
	defer cancel()
	m, err := p.drives.Meta.Map(ctx)
	if err != nil {
		return nil, errs.E("", errs.Unavailable, "the control plane cannot reach the metadata servers", err)
	}
	if !slices.ContainsFunc(slices.Concat(m.MetaServers, m.ChunkServers), func(s meta.ServerInfo) bool { return s.Address == address }) {
		return nil, errs.E("", errs.NotExist, "that address is not a server of the cluster", nil)
	}
	conn, err := rpc.TCP{}.Dial(ctx, address)
	if err != nil {
		return nil, errs.E("", errs.Unavailable, "the control plane cannot reach the server at "+address, err)
	}
	return conn, nil
}

// serveTunnel relays a connection until one side closes it or the client's key is no longer good.
func (p *Platform) serveTunnel(w http.ResponseWriter, r *http.Request) error {
	server, err := p.dialStorage(r.Context(), r.URL.Query().Get("server"))
	if err != nil {
		return err
	}
	defer server.Close()
	socket, err := websocket.Accept(w, r, nil)
	if err != nil {
		return nil // Accept has answered
	}
	defer socket.CloseNow()
	ctx, end := context.WithCancel(r.Context())
	defer end()
	client := websocket.NetConn(ctx, socket, websocket.MessageBinary)
	// Servers accept plain connections from their own host, which the client is not.
	client.SetReadDeadline(time.Now().Add(tunnelPatience))
	fromClient := bufio.NewReader(client)
	if first, err := fromClient.Peek(1); err != nil || first[0] != tlsHandshake {
		return nil
	}
	client.SetReadDeadline(time.Time{})
	relay := func(to io.Writer, from io.Reader) {
		_, _ = io.Copy(to, from) // both ends notice a broken connection
		end()
	}
	go relay(server, fromClient)
	go relay(client, server)
	for retry.Sleep(ctx, tunnelRecheck) == nil {
		if _, err := p.account(r.WithContext(ctx)); errs.Is(err, errs.Refused) || errs.Is(err, errs.Access) {
			break
		}
	}
	return nil
}
