package plane

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"

	"agentdrive/internal/errs"
)

// Client speaks to a control plane and to what it runs, as any client of the
// public protocol does. Safe for concurrent use.
type Client struct {
	API, Gateway string // URLs
	Workspace    string
	Key          string
	Remote       bool // the user is not the operator of this host, and cannot start the control plane or read its log

	plainGateway   bool        // see AdoptGateway
	hasAnswered    atomic.Bool // a call of package remote has reached the control plane
	marksResponses atomic.Bool // a response had remote.OriginHeader
}

// Client returns a client with the development key.
func (d Dir) Client() (*Client, error) {
	c, err := d.Load()
	if err != nil {
		return nil, err
	}
	key, err := d.Key()
	if err != nil {
		return nil, err
	}
	return &Client{API: "http://" + c.API + "/v0", Gateway: "http://" + c.Gateway, Workspace: Workspace, Key: key}, nil
}

// InWorkspace returns a client with the same key for another workspace.
func (c *Client) InWorkspace(name string) *Client {
	return &Client{API: c.API, Gateway: c.Gateway, Workspace: name, Key: c.Key, Remote: c.Remote, plainGateway: c.plainGateway}
}

// version of the protocol: lists come in pages.
const version = "2026-04-28"

// Call sends in (nil: nothing) to a path of the REST API and decodes the answer
// into out (nil: discarded).
func (c *Client) Call(ctx context.Context, method, path string, in, out any) error {
	return c.callURL(ctx, method, c.API+path, in, out)
}

// callURL is Call for any URL of the installation.
func (c *Client) callURL(ctx context.Context, method, url string, in, out any) error {
	res, err := c.open(ctx, method, url, in, "application/json")
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if out == nil {
		return nil
	}
	if err := json.NewDecoder(res.Body).Decode(out); err != nil && ctx.Err() != nil {
		return c.noResponse(ctx, err)
	} else if err != nil {
		return errs.E("controlplane", errs.Corrupt, "the response to "+strings.TrimPrefix(url, c.API)+" is malformed", err)
	}
	return nil
}

// sandbox is the URL of a sandbox's API.
func (c *Client) sandbox(name string) string {
	return c.Gateway + "/" + c.Workspace + "/sandboxes/" + url.PathEscape(name)
}

// DriveMount is a drive, or a subtree of it, in a sandbox.
type DriveMount struct {
	Drive     string `json:"driveName"`
	Path      string `json:"drivePath"` // from the root of the drive
	Dir       string `json:"mountPath"` // in the sandbox
	ACL       bool   `json:"acl,omitempty"`
	Inotify   bool   `json:"inotify,omitempty"`
	NoInotify bool   `json:"noInotify,omitempty"`
}

// Mount mounts a drive in a running sandbox. A mount that is there already is no
// error.
func (c *Client) Mount(ctx context.Context, sandbox string, m DriveMount) error {
	res, err := c.open(ctx, http.MethodPost, c.sandbox(sandbox)+"/drives/mount", m, "application/json")
	if err != nil {
		return err
	}
	return res.Body.Close()
}

// open sends a request and returns the answer if it is a good one. The caller
// closes its body.
func (c *Client) open(ctx context.Context, method, url string, in any, accept string) (*http.Response, error) {
	var body io.Reader
	if in != nil {
		b, err := json.Marshal(in)
		if err != nil {
			return nil, errs.E("controlplane", errs.Other, "", err)
		}
		body = bytes.NewReader(b)
	}
	return c.send(ctx, method, url, body, "application/json", accept)
}

// noResponse explains the failure of a request that has got no answer.
func (c *Client) noResponse(ctx context.Context, err error) error {
	const longer = "it may still be working on this; repeat the command with a longer --timeout"
	late, lost := longer+", or check `agentdrive logs controlplane`", "start it with `agentdrive up`, or check `agentdrive logs controlplane`"
	if c.Remote {
		late, lost = longer, "check the URL and your network; `agentdrive login URL` or BL_API_URL chooses the installation"
	}
	if ctx.Err() != nil {
		return errs.E("controlplane", errs.Timeout, "no response in time", err).WithHint(late)
	}
	if plain, ok := strings.CutPrefix(c.API, "https://"); ok && errors.Is(err, http.ErrSchemeMismatch) {
		return errs.E("", errs.Usage, "the server answers in plain HTTP, not HTTPS", nil).
			WithHint("use http://" + strings.TrimSuffix(plain, "/v0") + " as the URL, if you trust the network with your API key")
	}
	if errors.As(err, new(x509.UnknownAuthorityError)) {
		lost = "if the server has a private certificate authority, set SSL_CERT_FILE to the file with its certificate"
	}
	return errs.E("controlplane", errs.Unavailable, "no response", err).WithHint(lost)
}

// send is open for a body that is already encoded.
func (c *Client) send(ctx context.Context, method, url string, body io.Reader, contentType, accept string) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, url, body)
	if err != nil {
		return nil, errs.E("controlplane", errs.Usage, "", err)
	}
	if req.Header, err = c.credentials(url); err != nil {
		return nil, err
	}
	req.Header.Set("Accept", accept)
	req.Header.Set("Content-Type", contentType)
	req.Header.Set("Blaxel-Version", version)
	res, err := do(req)
	if err != nil {
		return nil, c.noResponse(ctx, err)
	}
	if c.isOwnSuccess(res) {
		return res, nil
	}
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	if err != nil {
		return nil, errs.E("controlplane", errs.Unavailable, "the response was interrupted", err)
	}
	return nil, c.failureOf(res, b)
}

// kinds are the errors behind statuses of HTTP.
var kinds = map[int]errs.Kind{
	http.StatusBadRequest: errs.Invalid, http.StatusUnauthorized: errs.Refused, http.StatusForbidden: errs.Access,
	http.StatusNotFound: errs.NotExist, http.StatusConflict: errs.Exist, http.StatusServiceUnavailable: errs.Unavailable,
	http.StatusGatewayTimeout: errs.Timeout, http.StatusNotImplemented: errs.Unsupported,
}

// failure reads an error in any of its forms: a text in error or message, or
// an object in error that has the message.
func failure(status int, body []byte) error {
	var form struct {
		Error   json.RawMessage `json:"error"`
		Message string          `json:"message"`
	}
	text := string(body[:min(len(body), 500)])
	if json.Unmarshal(body, &form) == nil {
		var inner struct {
			Message string `json:"message"`
		}
		var plain string
		switch {
		case form.Message != "":
			text = form.Message
		case json.Unmarshal(form.Error, &plain) == nil && plain != "":
			text = plain
		case json.Unmarshal(form.Error, &inner) == nil && inner.Message != "":
			text = inner.Message
		}
	}
	return errs.E("", kinds[status], text, nil)
}

// gatewayHint is the way out if the gateway does not answer.
func (c *Client) gatewayHint() string {
	if c.Remote {
		return "check that you can reach " + c.Gateway
	}
	return "check `agentdrive status`"
}
