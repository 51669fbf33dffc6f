package console

import (
	"maps"
	"net/http"
	"slices"
	"strings"

	"agentdrive/controlplane/api"
	"agentdrive/internal/errs"
)

const (
	relayPrefix = prefix + "run"
	// socketProtocol is followed by the credential in a WebSocket's list of protocols,
	// which is the only header that a page can set there.
	socketProtocol = "agentdrive.console"

	credentialHeader = "X-Blaxel-Authorization"
	protocolHeader   = "Sec-Websocket-Protocol"
)

// relay passes the console's requests to the gateway, because workloads send no CORS
// headers. Their responses are untrusted, and must never become a document or script
// of the console's origin. So the credential must be in a header, which no link or
// form can set, and nothing is cached.
func (s Site) relay(w http.ResponseWriter, r *http.Request) {
	r = r.Clone(r.Context())
	out := &untrusted{ResponseWriter: w, header: http.Header{}}
	if credential, ok := strings.CutPrefix(r.Header.Get(protocolHeader), socketProtocol+","); ok {
		r.Header.Set(credentialHeader, "Bearer "+strings.TrimSpace(credential))
		r.Header.Del(protocolHeader)
		out.header.Set(protocolHeader, socketProtocol)
	}
	if scheme, credential, _ := strings.Cut(r.Header.Get(credentialHeader), " "); scheme != "Bearer" || credential == "" {
		api.WriteError(w, errs.E("", errs.Refused, "this path is only for the console; use the gateway", nil))
		return
	}
	workspace, _, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, relayPrefix+"/"), "/")
	if _, err := s.Who.Authenticate(r, workspace); err != nil { // also for public workloads
		api.WriteError(w, err)
		return
	}
	r.Header.Del("Cookie") // those of other applications on this host
	http.StripPrefix(relayPrefix, s.Gateway).ServeHTTP(out, r)
}

var relayedHeaders = []string{"Content-Type", "Content-Encoding", "Mcp-Session-Id", "Retry-After", "X-Request-Id", "X-Blaxel-Source", "X-Blaxel-Error-Code"}

// untrusted drops all response headers that could affect the console's origin.
type untrusted struct {
	http.ResponseWriter
	header  http.Header
	started bool
}

func (u *untrusted) Header() http.Header         { return u.header }
func (u *untrusted) Unwrap() http.ResponseWriter { return u.ResponseWriter }

func (u *untrusted) WriteHeader(status int) {
	if u.started || status < http.StatusOK {
		return
	}
	u.started = true
	h := u.ResponseWriter.Header()
	maps.Copy(h, u.header)
	maps.DeleteFunc(h, func(name string, _ []string) bool { return !slices.Contains(relayedHeaders, name) })
	h.Set("Content-Security-Policy", "sandbox; default-src 'none'")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cache-Control", "no-store")
	u.ResponseWriter.WriteHeader(status)
}

func (u *untrusted) Write(p []byte) (int, error) {
	u.WriteHeader(http.StatusOK)
	return u.ResponseWriter.Write(p)
}

func (u *untrusted) Flush() {
	u.WriteHeader(http.StatusOK)
	_ = http.NewResponseController(u.ResponseWriter).Flush() // the next write reports a lost client
}
