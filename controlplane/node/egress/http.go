package egress

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"io"
	"log"
	"mime"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"time"

	"agentdrive/controlplane/node"
)

const (
	maxRewrittenBody = 16 << 20
	maxRewrites      = 8 // large bodies in memory at once, for each sandbox
	smallBody        = 256 << 10
)

func refuse(w http.ResponseWriter, status int, why string) {
	w.Header().Set("X-Blaxel-Source", "platform")
	http.Error(w, "agentdrive egress proxy: "+why, status)
}

func (g *gate) serveHTTP(l net.Listener) {
	quiet := log.New(io.Discard, "", 0) // a sandbox must not fill the host's log
	transport := &http.Transport{
		DialContext: g.dial, TLSClientConfig: &tls.Config{RootCAs: g.Roots},
		DisableCompression: true, MaxIdleConns: 16, IdleConnTimeout: time.Minute,
	}
	defer transport.CloseIdleConnections()
	upstream := &httputil.ReverseProxy{
		Transport: transport, FlushInterval: -1, ErrorLog: quiet,
		Rewrite:      func(r *httputil.ProxyRequest) { r.Out.URL.RawQuery = r.In.URL.RawQuery },
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) { refuse(w, http.StatusBadGateway, err.Error()) },
	}
	rewrites := make(chan struct{}, maxRewrites)
	server := &http.Server{
		ReadHeaderTimeout: helloTimeout, IdleTimeout: 2 * time.Minute, MaxHeaderBytes: 64 << 10, ErrorLog: quiet,
		BaseContext: func(net.Listener) context.Context { return g.ctx },
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			r = r.Clone(r.Context())
			if g.prepare(w, r, rewrites) {
				upstream.ServeHTTP(w, r)
			}
		}),
	}
	defer server.Close()
	_ = server.Serve(l) // returns when the rules change
}

// prepare points r at its destination and applies its route, or refuses it.
func (g *gate) prepare(w http.ResponseWriter, r *http.Request, rewrites chan struct{}) bool {
	host := normalize((&url.URL{Host: r.Host}).Hostname())
	route := g.route(host)
	r.URL.Scheme, r.URL.Host = "http", host
	r.Header.Set("X-Blaxel-Request-Id", rand.Text())
	switch {
	case !g.permits(host):
		refuse(w, http.StatusForbidden, "the network rules of this sandbox do not allow "+host)
	case r.TLS != nil && normalize(r.TLS.ServerName) != host:
		refuse(w, http.StatusMisdirectedRequest, "the Host header differs from the TLS server name")
	case route == nil:
		return true
	case r.TLS == nil && len(route.Secrets) > 0:
		refuse(w, http.StatusForbidden, "the route for "+host+" has secrets; use https")
	default:
		if r.TLS != nil {
			r.URL.Scheme = "https"
		}
		injectHeaders(r.Header, route)
		if !hasRewritableBody(r, route) {
			return true
		}
		select {
		case rewrites <- struct{}{}:
		case <-r.Context().Done():
			return false
		}
		err := injectBody(r, route)
		if r.ContentLength > smallBody { // it stays in memory until the response ends
			context.AfterFunc(r.Context(), func() { <-rewrites })
		} else {
			<-rewrites
		}
		if err != nil {
			refuse(w, http.StatusBadRequest, err.Error())
		}
		return err == nil
	}
	return false
}

// secrets replaces the placeholders of a route by their encoded values.
func secrets(route *node.EgressRoute, encode func(string) string) *strings.Replacer {
	var pairs []string
	for name, value := range route.Secrets {
		pairs = append(pairs, "{{SECRET:"+name+"}}", encode(value))
	}
	return strings.NewReplacer(pairs...)
}

func injectHeaders(h http.Header, route *node.EgressRoute) {
	for name, value := range route.Headers {
		if h.Get(name) == "" {
			h.Set(name, value)
		}
	}
	replacer := secrets(route, func(s string) string { return s })
	for _, values := range h {
		for i := range values {
			values[i] = replacer.Replace(values[i])
		}
	}
}

func hasRewritableBody(r *http.Request, route *node.EgressRoute) bool {
	kind, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type"))
	return len(route.Body)+len(route.Secrets) > 0 && (kind == "application/json" || strings.HasSuffix(kind, "+json")) &&
		r.Header.Get("Content-Encoding") == "" && slices.Contains([]string{http.MethodPost, http.MethodPut, http.MethodPatch}, r.Method)
}

var errLargeBody = errors.New("a JSON body for a route with secrets or body fields is limited to 16 MiB")

// injectBody keeps the bytes of the fields that the request has.
func injectBody(r *http.Request, route *node.EgressRoute) error {
	body, err := io.ReadAll(io.LimitReader(r.Body, maxRewrittenBody+1))
	if err != nil {
		return err
	}
	if len(body) > maxRewrittenBody {
		return errLargeBody
	}
	var fields map[string]json.RawMessage
	if len(route.Body) > 0 && json.Unmarshal(body, &fields) == nil && fields != nil {
		body = bytes.TrimSuffix(bytes.TrimSpace(body), []byte("}"))
		for name, value := range route.Body {
			if fields[name] != nil {
				continue
			}
			if len(fields) > 0 {
				body = append(body, ',')
			}
			fields[name] = json.RawMessage(`"` + jsonEscape(value) + `"`)
			body = append(append(body, `"`+jsonEscape(name)+`":`...), fields[name]...)
		}
		body = append(body, '}')
	}
	var out boundedBuffer
	if _, err := secrets(route, jsonEscape).WriteString(&out, string(body)); err != nil {
		return err
	}
	r.Body, r.ContentLength, r.TransferEncoding = io.NopCloser(bytes.NewReader(out)), int64(len(out)), nil
	return nil
}

func jsonEscape(s string) string {
	quoted, _ := json.Marshal(s) // strings always encode
	return string(quoted[1 : len(quoted)-1])
}

type boundedBuffer []byte

func (b *boundedBuffer) Write(p []byte) (int, error) {
	if len(*b)+len(p) > maxRewrittenBody {
		return 0, errLargeBody
	}
	*b = append(*b, p...)
	return len(p), nil
}
