package plane

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"sync"
	"time"

	"github.com/coder/websocket"

	"agentdrive/internal/errs"
	"agentdrive/internal/remote"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// ErrKeyRefused is in the chain of an error if the API key itself is not good in the workspace,
// as opposed to lacking a permission.
var ErrKeyRefused = errors.New("the API key was refused")

// explainStatus interprets the failure of a request of package remote.
func (c *Client) explainStatus(err error) error {
	if errs.Is(err, errs.Refused) || errs.Is(err, errs.Access) {
		return errs.E("", errs.Refused, err.Error(), ErrKeyRefused).
			WithHint("check BL_API_KEY and BL_WORKSPACE if they are set, or run `agentdrive login " + c.API + "` with another key")
	}
	return err
}

// relay makes a call of package remote.
func (c *Client) relay(ctx context.Context, method string, drives map[uint64]string, call json.RawMessage) (json.RawMessage, error) {
	in := remote.Request{Call: call, Drives: drives}
	if method == meta.CallMerge || method == meta.CallRevert || method == meta.CallRollbackDrive {
		return c.relayChange(ctx, method, in)
	}
	out, err := c.exchange(ctx, method, in)
	if err != nil {
		return nil, err
	}
	return out.Reply, out.Error.Err()
}

// exchange fails only if the call has got no Response.
func (c *Client) exchange(ctx context.Context, method string, in remote.Request) (out remote.Response, _ error) {
	err := c.Call(ctx, http.MethodPost, remote.CallPath+method, in, &out)
	unknown := errs.Is(err, errs.NotExist) || errs.Is(err, errs.Corrupt) || err == nil && out.Reply == nil && out.Error.Err() == nil
	switch {
	case unknown && c.hasAnswered.Load():
		return out, errs.E("", errs.Unavailable, "the response from "+c.API+" is incomplete, or is not from Agent Drive", err)
	case unknown:
		return out, c.errNotAPI()
	case err != nil:
		return out, c.explainStatus(err)
	}
	c.hasAnswered.Store(true)
	return out, nil
}

func ask[R, C any](ctx context.Context, c *Client, method string, call C) (reply R, _ error) {
	text, err := json.Marshal(call)
	if err == nil {
		text, err = c.relay(ctx, method, nil, text)
	}
	if err == nil {
		err = json.Unmarshal(text, &reply)
	}
	return reply, err
}

// Account checks the key, and describes its owner.
func (c *Client) Account(ctx context.Context) (remote.Account, error) {
	return ask[remote.Account](ctx, c, remote.CallAccount, struct{}{})
}

// Grant returns a short-lived token for the files of DRIVE or DRIVE@SNAPSHOT.
func (c *Client) Grant(ctx context.Context, drive string) (remote.Grant, error) {
	return ask[remote.Grant](ctx, c, remote.CallGrant, remote.GrantCall{Drive: drive})
}

// Metadata returns a client whose calls the control plane makes, with the account's rights and drive names.
func (c *Client) Metadata() *metaclient.Client {
	return metaclient.NewRelayed((&metadataRelay{client: c, names: map[uint64]string{}}).call)
}

type metadataRelay struct {
	client *Client

	mu    sync.Mutex        // guards names; leaf
	names map[uint64]string // for remote.Request.Drives
}

func (r *metadataRelay) call(ctx context.Context, method string, call []byte) ([]byte, error) {
	r.mu.Lock()
	names := maps.Clone(r.names)
	r.mu.Unlock()
	reply, err := r.client.relay(ctx, method, names, call)
	// A follower of changes outlasts a restart of the control plane. Other commands fail at once, as REST calls do.
	for method == meta.CallFeed && (errs.Is(err, errs.Unavailable) || errs.Is(err, errs.Timeout)) && retry.Sleep(ctx, time.Second) == nil {
		reply, err = r.client.relay(ctx, method, names, call)
	}
	var found meta.DriveInfo
	if err == nil && method == meta.CallFindDrive && json.Unmarshal(reply, &found) == nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.names[uint64(found.ID)] = found.Name
	}
	return reply, err
}

func (c *Client) dialSocket(ctx context.Context, url string) (*websocket.Conn, *http.Response, error) {
	header, err := c.credentials(url)
	if err != nil {
		return nil, nil, err
	}
	return websocket.Dial(ctx, url, &websocket.DialOptions{HTTPClient: httpClient, HTTPHeader: header})
}

// DialServer connects to a storage server through the API's port. The caller must speak TLS.
func (c *Client) DialServer(ctx context.Context, address string) (net.Conn, error) {
	socket, res, err := c.dialSocket(ctx, c.API+remote.TunnelPath+"?server="+url.QueryEscape(address))
	if err == nil {
		return tunnel{websocket.NetConn(context.Background(), socket, websocket.MessageBinary), socket}, nil
	}
	if res == nil || res.Body == nil {
		return nil, errs.E("", errs.Unavailable, "no response from "+c.API, err)
	}
	text, _ := io.ReadAll(res.Body) // the library has buffered it
	if err = c.explainStatus(c.failureOf(res, text)); errors.Is(err, ErrKeyRefused) {
		return nil, err
	}
	return nil, errs.E("", errs.Unavailable, "no tunnel to the storage servers", err).WithHint(errs.HintOf(err))
}

// tunnel is a connection to a storage server.
type tunnel struct {
	net.Conn
	socket *websocket.Conn
}

// RemoteAddr is never local, even if the API is, so that rpc.Secured uses TLS.
func (tunnel) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4zero} }

// Close does not wait for the peer, which may be unreachable.
func (t tunnel) Close() error {
	_ = t.socket.CloseNow() // fails if the peer has closed first
	_ = t.Conn.Close()      // only stops its timers by now
	return nil
}
