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
		return res.Header.Get(remote.GatewayHeader) != "" || json.Valid(body) // an earlier release has no mark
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

// isProxyOfWorkload tells a proxy's failure from a response of an agent or a function, which may have any form.
func (c *Client) isProxyOfWorkload(res *http.Response) bool {
	if !c.Remote || res.StatusCode < http.StatusMultipleChoices || res.Header.Get(remote.GatewayHeader) != "" {
		return false
	}
	_, typical := proxyRemedies[res.StatusCode]
	return c.marksResponses.Load() || typical && (isPage(res) || res.ContentLength == 0)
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
	if to, err := res.Location(); err == nil && isNew && isBelow(res.Request.URL, c.API) {
		return errs.E("", errs.Usage, fmt.Sprintf("%s redirects to %s", proxyName(res), to), nil).
			WithHint("log in with the URL that it redirects to; if that is a login page, exempt Agent Drive from the proxy's authentication")
	}
	if res.StatusCode == http.StatusUpgradeRequired { // our own answer to a handshake that a proxy has stripped
		return proxyError(res)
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
	return proxyError(res)
}

// proxyRemedy is what to change in a proxy, and the setting for that in those that we know.
type proxyRemedy struct{ advice, nginx, caddy string }

var proxyRemedies = map[int]proxyRemedy{
	http.StatusRequestEntityTooLarge: {"raise the proxy's limit on request bodies", "client_max_body_size 0", "max_size in request_body"},
	http.StatusUpgradeRequired: {
		"let the proxy pass WebSockets", "proxy_http_version 1.1, and proxy_set_header for Upgrade and Connection", "no header_up for Upgrade or Connection",
	},
	http.StatusBadGateway:         {"check that the control plane runs, and the proxy's address for it", "proxy_pass", "reverse_proxy"},
	http.StatusServiceUnavailable: {"check that the control plane runs, and the proxy's limits and health checks", "limit_req and limit_conn", "health_uri"},
	http.StatusGatewayTimeout:     {"check that the control plane responds, and raise the proxy's timeout", "proxy_read_timeout", "response_header_timeout"},
}

func proxyName(res *http.Response) string {
	name := "the proxy at " + res.Request.URL.Host
	if server := res.Header.Get("Server"); server != "" {
		name += fmt.Sprintf(" (%.40s)", server)
	}
	return name
}

// proxyError explains a response that a proxy has made or caused.
func proxyError(res *http.Response) error {
	kind, what := errs.Unavailable, fmt.Sprintf("has answered %q in place of Agent Drive", res.Status)
	remedy, known := proxyRemedies[res.StatusCode]
	switch to, noRedirect := res.Location(); {
	case noRedirect == nil:
		what = "redirects to " + to.String()
		remedy = proxyRemedy{"use the final URLs for the login and --gateway-url, or remove the redirect", "return, rewrite or auth_request", "redir or forward_auth"}
	case res.StatusCode == http.StatusUpgradeRequired:
		what = "does not pass WebSockets"
	case res.StatusCode == http.StatusRequestEntityTooLarge:
		kind = errs.TooBig // waiting does not help
	case !known:
		remedy = proxyRemedy{"check your VPN, and the proxy's host names and access rules", "server_name, allow and deny", "the site's address and matchers"}
	}
	setting := "in nginx: " + remedy.nginx
	if strings.EqualFold(res.Header.Get("Server"), "caddy") {
		setting = "in Caddy: " + remedy.caddy
	}
	return errs.E("", kind, proxyName(res)+" "+what, nil).WithHint(remedy.advice + " (" + setting + ")")
}

func (c *Client) errNotAPI() error {
	return errs.E("", errs.Mismatch, c.API+" is not the API of an Agent Drive installation that accepts logins", nil).
		WithHint("use the URL of the API, not that of the gateway; an older installation must be upgraded")
}
