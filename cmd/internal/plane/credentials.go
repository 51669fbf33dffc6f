package plane

import (
	"fmt"
	"net/http"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
)

// The API key goes only to the API and the gateway. If the API uses HTTPS, the key is sent in plain
// HTTP only to a gateway that the user has named.

// AdoptGateway takes the gateway that the API names, unless the user has named a gateway.
func (c *Client) AdoptGateway(url string) {
	if c.Gateway == "" {
		c.Gateway, c.plainGateway = url, isHTTPS(c.API) && !isHTTPS(url)
	}
}

func isHTTPS(url string) bool { return strings.HasPrefix(strings.ToLower(url), "https:") }

func (c *Client) checkGateway() error {
	if !c.plainGateway {
		return nil
	}
	return errs.E("", errs.Usage, fmt.Sprintf("the API uses HTTPS, but names the gateway %s, which would get your key unencrypted", c.Gateway), nil).
		WithHint("start the control plane with --gateway-url https://HOST, or choose the gateway with BL_RUN_URL beside BL_API_URL and BL_API_KEY")
}

// credentials returns the headers that authenticate a request, or an error if the key must not go to its URL.
func (c *Client) credentials(url string) (http.Header, error) {
	header := http.Header{"X-Blaxel-Authorization": {"Bearer " + c.Key}, "X-Blaxel-Workspace": {c.Workspace}}
	switch {
	case strings.HasPrefix(url, c.API+"/"):
		return header, nil
	case strings.HasPrefix(url, c.Gateway+"/"):
		return header, c.checkGateway()
	}
	return nil, errs.E("", errs.Usage, fmt.Sprintf("the key for %s is not sent to %.100q", c.API, url), nil)
}

// transport is the default one, except that it gives up on a replica whose host is lost.
var transport = func() *http.Transport {
	t := http.DefaultTransport.(*http.Transport).Clone()
	t.DialContext = rpc.PeerDialer().DialContext
	return t
}()

// CloseIdleConnections makes later requests connect again.
func CloseIdleConnections() { httpClient.CloseIdleConnections() }

// httpClient follows no redirect, which would send the key wherever it points.
var httpClient = &http.Client{Transport: transport, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
