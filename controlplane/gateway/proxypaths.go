package gateway

import (
	"context"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"agentdrive/internal/pathprobe"
)

// How long the result of a probe counts. One without an answer may have delayed a request, so it is repeated less often.
const (
	answeredProbeAge   = 10 * time.Second
	unansweredProbeAge = 5 * time.Minute
)

// proxyPaths remembers whether the proxy at the public URL rewrites paths.
type proxyPaths struct {
	mu     sync.Mutex // held during a probe
	result pathprobe.Result
	until  time.Time
}

func (p *proxyPaths) probe(publicURL string) pathprobe.Result {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Now().After(p.until) {
		result, age := pathprobe.Probe(context.Background(), publicURL), answeredProbeAge
		if result == pathprobe.Unchecked {
			age = unansweredProbeAge
		}
		if result != pathprobe.Unchecked || p.result == "" {
			p.result = result
		}
		p.until = time.Now().Add(age)
	}
	return p.result
}

// markPaths tells a sandbox whether a proxy may have changed the name of a file in r's path. It probes only the operator's URL, never one that a client names.
func (g *Gateway) markPaths(r *http.Request) {
	has := func(header string) bool { return r.Header.Get(header) != "" }
	isForwarded := slices.ContainsFunc([]string{"X-Forwarded-For", "X-Real-Ip", "Forwarded", "Via"}, has)
	r.Header.Del(pathprobe.Header)
	if !strings.Contains(r.URL.Path, "/filesystem") && !strings.Contains(r.URL.Path, "/codegen") || !isForwarded && !has("X-Forwarded-Proto") {
		return
	}
	result := pathprobe.Unchecked
	if public, err := url.Parse(g.PublicURL); err == nil && public.Host != "" && strings.EqualFold(public.Host, r.Host) {
		result = g.paths.probe(g.PublicURL)
	}
	if result == pathprobe.Rewritten || result == pathprobe.Unchecked && isForwarded {
		r.Header.Set(pathprobe.Header, string(result))
	}
}
