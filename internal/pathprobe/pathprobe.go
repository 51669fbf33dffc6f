// Package pathprobe finds out whether a proxy in front of the gateway rewrites paths. The sandbox API tells
// /filesystem//mnt/a, which is absolute, from /filesystem/mnt/a, which counts from the working directory.
// Traefik and Envoy Gateway make both the same by default.
package pathprobe

import (
	"context"
	"crypto/tls"
	"net/http"
	"strings"
	"time"
)

// Result is what is known of the way from a client to the gateway.
type Result string

// The results.
const (
	Intact    Result = "intact"
	Rewritten Result = "rewritten"
	Unchecked Result = "unchecked"
)

// Header tells the sandbox API the Result for a request that has come through a proxy.
const Header = "X-Agentdrive-Paths"

// Remedy is the advice for Rewritten.
const Remedy = "make the proxy pass paths unchanged (Traefik: sanitizePath=false; Envoy Gateway: disableMergeSlashes and escapedSlashesAction); " +
	"see docs/operations/reverse-proxy.md"

const (
	prefix     = "/.well-known/agentdrive-paths"
	probePath  = prefix + "//a%2Fb"
	echoHeader = "X-Agentdrive-Received-Path"
	timeout    = 2 * time.Second
)

// Answer responds to a probe, and reports false for any other request.
func Answer(w http.ResponseWriter, r *http.Request) bool {
	if !strings.HasPrefix(r.URL.Path, prefix+"/") {
		return false
	}
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set(echoHeader, r.URL.EscapedPath())
	w.WriteHeader(http.StatusNoContent)
	return true
}

var client = &http.Client{
	Timeout: timeout,
	// A probe has no credentials, and the gateway's host need not trust the proxy's certificate.
	Transport: &http.Transport{Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}},
	// Envoy redirects to the rewritten path.
	CheckRedirect: func(next *http.Request, earlier []*http.Request) error {
		if len(earlier) > 1 || next.URL.Host != earlier[0].URL.Host {
			return http.ErrUseLastResponse
		}
		return nil
	},
}

// Probe sends a request to the gateway's URL, and compares the path that arrives.
func Probe(ctx context.Context, gatewayURL string) Result {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, gatewayURL+probePath, nil)
	if err != nil {
		return Unchecked
	}
	res, err := client.Do(req)
	if err != nil {
		return Unchecked
	}
	defer res.Body.Close()
	switch res.Header.Get(echoHeader) {
	case "":
		return Unchecked
	case probePath:
		return Intact
	}
	return Rewritten
}
