package agent

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
	"agentdrive/internal/relay"
)

// ServeSandbox implements node.Agent.
func (a *Agent) ServeSandbox(id string, w http.ResponseWriter, r *http.Request) {
	supervision := r.URL.Path == "/entrypoint" || r.URL.Path == "/entrypoint/output"
	leave, err := a.standby.wake(id, !supervision)
	if err != nil {
		fail(w, http.StatusBadGateway, "the sandbox cannot leave standby: "+err.Error())
		return
	}
	if r.URL.Path == "/entrypoint/output" { // open for the life of the sandbox
		leave()
	} else if r.Header.Get("Upgrade") != "" && a.standby.delay > 0 {
		upgrade := &idleUpgrade{ResponseWriter: w, standby: a.standby, id: id, leave: leave}
		defer upgrade.end()
		w = upgrade
	} else {
		defer leave()
	}
	a.growVolumes(r.Context(), id)
	if rest, ok := belowDrives(r); ok {
		a.serveDrives(id, rest, w, r)
		return
	}
	if a.feeds != nil && isWatch(r) {
		a.serveWatch(id, w, r)
		return
	}
	a.proxy.serve(id, w, r)
}

// belowDrives decides on the path as it was escaped: %2F is no separator.
func belowDrives(r *http.Request) (rest string, ok bool) {
	rest, ok = strings.CutPrefix(r.URL.EscapedPath(), drivesPath)
	return rest, ok && (rest == "" || rest[0] == '/')
}

func isWatch(r *http.Request) bool {
	return r.Method == http.MethodGet && strings.HasPrefix(strings.TrimLeft(r.URL.EscapedPath(), "/"), watchPath)
}

// proxy passes requests to the servers inside sandboxes.
type proxy struct {
	reverse httputil.ReverseProxy
}

// sandboxKey is where the context of a request has its sandbox.
type sandboxKey struct{}

func newProxy(dial func(ctx context.Context, id string) (net.Conn, error)) *proxy {
	p := &proxy{}
	p.reverse = httputil.ReverseProxy{
		FlushInterval: relay.FlushInterval, BufferPool: relay.Buffers{},
		Rewrite: func(r *httputil.ProxyRequest) {
			// Connections are kept by host: it names the sandbox.
			r.Out.URL.Scheme, r.Out.URL.Host = "http", r.In.Context().Value(sandboxKey{}).(string)
			r.Out.Host, r.Out.URL.RawQuery = r.In.Host, r.In.URL.RawQuery
			r.SetXForwarded()
			if r.In.Header.Get("X-Forwarded-Proto") == "https" { // a proxy has ended TLS
				r.Out.Header.Set("X-Forwarded-Proto", "https")
			}
		},
		Transport: &http.Transport{
			DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
				id, _, err := net.SplitHostPort(addr)
				if err != nil {
					return nil, errs.E("sandbox.dial", errs.Invalid, addr, err)
				}
				return dial(ctx, id)
			},
			DisableCompression:  true, // what is compressed stays so, and nothing else is
			MaxIdleConnsPerHost: 16,
			IdleConnTimeout:     idleConn,
		},
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
			code := http.StatusBadGateway
			if errs.Is(err, errs.NotExist) {
				code = http.StatusNotFound
			}
			fail(w, code, "the sandbox is not responding: "+err.Error())
		},
	}
	return p
}

func (p *proxy) serve(id string, w http.ResponseWriter, r *http.Request) {
	r = r.WithContext(context.WithValue(r.Context(), sandboxKey{}, id))
	if r.URL.Path == "" {
		r.URL = &url.URL{Path: "/", RawQuery: r.URL.RawQuery}
	}
	// A sandbox may answer before it has read everything. Without this the server
	// would close the body then, and the transport, which still asks for its end,
	// the connection. Where it is not supported it is not needed.
	_ = http.NewResponseController(w).EnableFullDuplex()
	p.reverse.ServeHTTP(w, r)
}

// healthLimit bounds how long a sandbox takes to say how it is.
const healthLimit = 10 * time.Second

// Health implements node.Agent.
func (a *Agent) Health(ctx context.Context, id string) (h node.Health, err error) {
	if saved := a.hibernation(id); saved != nil && !saved.WasAwake {
		return h, nil // it is idle
	}
	leave, err := a.standby.wake(id, false)
	if err != nil {
		return h, err
	}
	defer leave()
	ctx, cancel := context.WithTimeout(ctx, healthLimit)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+id+"/health", nil)
	if err != nil {
		return h, errs.E("sandbox.health", errs.Invalid, id, err)
	}
	answer, err := a.proxy.reverse.Transport.RoundTrip(r)
	if err != nil {
		return h, errs.E("sandbox.health", errs.Other, id, err)
	}
	defer answer.Body.Close()
	if err := json.NewDecoder(io.LimitReader(answer.Body, maxBody)).Decode(&h); err != nil {
		return h, errs.E("sandbox.health", errs.Corrupt, id, err)
	}
	return h, nil
}

// reply writes JSON.
func reply(w http.ResponseWriter, code int, v any) {
	b, err := json.Marshal(v)
	if err != nil {
		code, b = http.StatusInternalServerError, []byte(`{"error":"the reply cannot be encoded"}`)
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	// A client that went away has nobody to tell.
	_, _ = w.Write(append(b, '\n'))
}

func fail(w http.ResponseWriter, code int, text string) {
	reply(w, code, struct {
		Error string `json:"error"`
	}{text})
}
