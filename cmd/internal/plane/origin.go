package plane

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/internal/remote"
)

// A proxy in front of the installation answers some requests itself, for example with 403 while a VPN
// reconnects. Such an answer says nothing about the key or a resource, so it counts as an outage.

// isOwnFailure reports whether the installation has sent a response that is no success.
func (c *Client) isOwnFailure(res *http.Response, body []byte) bool {
	switch {
	case !c.Remote || c.isMarked(res):
		return true
	case !isBelow(res.Request.URL, c.API):
		return !isPage(res)
	case c.marksResponses.Load():
		return false
	}
	// A control plane of an earlier release is known by the fields of its errors.
	var problem struct {
		Error, Message string
		Code           json.RawMessage
	}
	return json.Unmarshal(body, &problem) == nil && problem.Error != "" && problem.Message != "" && problem.Code != nil
}

// isOwnSuccess is false for the page of a captive portal or of a proxy's login.
func (c *Client) isOwnSuccess(res *http.Response) bool {
	return (res.StatusCode == http.StatusOK || res.StatusCode == http.StatusNoContent) && (c.isMarked(res) || !isPage(res))
}

func (c *Client) isMarked(res *http.Response) bool {
	marked := res.Header.Get(remote.OriginHeader) != ""
	if marked {
		c.marksResponses.Store(true)
	}
	return marked
}

func isPage(res *http.Response) bool {
	return strings.HasPrefix(res.Header.Get("Content-Type"), "text/html")
}

func isBelow(u *url.URL, base string) bool { return strings.HasPrefix(u.String(), base+"/") }

// failureOf returns the error for a response that is no success.
func (c *Client) failureOf(res *http.Response, body []byte) error {
	// Until the API has answered once, a wrong URL is more likely than an outage.
	isNew := !c.hasAnswered.Load()
	if to, err := res.Location(); err == nil && isNew {
		return errs.E("", errs.Usage, res.Request.URL.String()+" redirects to "+to.String(), nil).WithHint("log in with the URL that it redirects to")
	}
	if c.isOwnFailure(res, body) {
		if c.Remote && res.StatusCode == http.StatusBadGateway {
			return errs.E("", errs.Unavailable, "", failure(res.StatusCode, body))
		}
		return failure(res.StatusCode, body)
	}
	if isNew && (res.StatusCode == http.StatusOK || res.StatusCode == http.StatusNotFound || res.Header.Get("X-Blaxel-Source") != "") {
		return c.errNotAPI()
	}
	return errs.E("", errs.Unavailable, fmt.Sprintf("%s has answered %q in place of Agent Drive", res.Request.URL.Host, res.Status), nil).
		WithHint("check the proxy or load balancer at that address, and your VPN")
}

func (c *Client) errNotAPI() error {
	return errs.E("", errs.Mismatch, c.API+" is not the API of an Agent Drive installation that accepts logins", nil).
		WithHint("use the URL of the API, not that of the gateway; an older installation must be upgraded")
}
