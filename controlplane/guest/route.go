package guest

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"agentdrive/controlplane/internal/proxytrust"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// call is a request with what its route took from the path.
type call struct {
	w    http.ResponseWriter
	r    *http.Request
	id   string // the decoded segment that stands for "{}"
	rest string // what stands for "*", still escaped
}

// route maps a method and a pattern to what serves it. In a pattern, "{}" is
// one segment and a last "*" is everything that follows, slashes included.
type route struct {
	method, pattern string
	serve           func(*call) error
}

// table lists the routes; the first that fits serves.
func (h *Handler) table() []route {
	routes := []route{
		{"GET", "/", h.welcome},
		{"GET", "/health", h.health},
		{"POST", "/upgrade", h.upgrade},
		{"GET", "/entrypoint", h.entrypointStatus},
		{"GET", "/entrypoint/ready", h.entrypointReady},
		{"GET", "/entrypoint/output", h.entrypointOutput},
		{"POST", node.MountedPath, h.noteMounted},
		{"POST", node.EnvironmentPath, h.reloadEnvironment},
		{"POST", proxytrust.Path, h.trustProxy},

		{"GET", "/filesystem-multipart", h.listUploads},
		{"POST", "/filesystem-multipart/initiate/*", h.initiateUpload},
		{"PUT", "/filesystem-multipart/{}/part", h.uploadPart},
		{"POST", "/filesystem-multipart/{}/complete", h.completeUpload},
		{"DELETE", "/filesystem-multipart/{}/abort", h.abortUpload},
		{"GET", "/filesystem-multipart/{}/parts", h.listParts},
		{"POST", "/filesystem-copy", h.copyFiles},
		{"GET", "/filesystem-find/*", h.find},
		{"GET", "/filesystem-search/*", h.fuzzySearch},
		{"GET", "/filesystem-content-search/*", h.contentSearch},
		{"GET", "/watch/filesystem/*", h.watch},
		{"GET", "/filesystem/tree/*", h.readTree},
		{"PUT", "/filesystem/tree/*", h.writeTree},
		{"DELETE", "/filesystem/tree/*", h.remove},
		{"GET", "/filesystem/*", h.read},
		{"PUT", "/filesystem/*", h.write},
		{"DELETE", "/filesystem/*", h.remove},

		{"GET", "/process", h.listProcesses},
		{"POST", "/process", h.execute},
		{"GET", "/process/{}", h.getProcess},
		{"DELETE", "/process/{}", h.stopProcess},
		{"DELETE", "/process/{}/kill", h.killProcess},
		{"GET", "/process/{}/wait", h.waitProcess},
		{"GET", "/process/{}/logs", h.processLogs},
		{"GET", "/process/{}/logs/stream", h.streamLogs},
		{"POST", "/process/{}/stdin", h.writeStdin},
		{"DELETE", "/process/{}/stdin", h.closeStdin},

		{"GET", "/network/process/{}/ports", h.openPorts},
		{"POST", "/network/process/{}/monitor", h.monitorPorts},
		{"DELETE", "/network/process/{}/monitor", h.stopMonitor},

		{"GET", "/terminal/ws", h.serveTerminal},
		{"", "/mcp", h.serveMCP},
		{"PUT", "/codegen/fastapply/*", h.fastApply},
		{"GET", "/codegen/reranking/*", h.rerank},
	}
	for pattern, reason := range absent {
		routes = append(routes, route{"", pattern, func(*call) error {
			return errs.E("guest", errs.Unsupported, reason, nil)
		}})
	}
	return routes
}

// absent are the routes of the protocol that this server does not have, and
// why.
var absent = map[string]string{
	"/drives/*":           "not implemented: drive mounts on this port; send the request to the sandbox's URL",
	"/terminal":           "not implemented: terminal page; connect to /terminal/ws with a WebSocket client",
	"/network/tunnel/*":   "not implemented: network tunnels",
	"/archive/*":          "not implemented: archives; keep files on a drive",
	"/environment/reload": "not implemented: environment reload; the environment is fixed at creation",
}

// match reports whether the escaped path p fits the pattern.
func match(pattern, p string) (id, rest string, ok bool) {
	if prefix, open := strings.CutSuffix(pattern, "*"); open {
		if p+"/" == prefix {
			return "", "", true
		}
		rest, ok = strings.CutPrefix(p, prefix)
		return "", rest, ok
	}
	before, after, variable := strings.Cut(pattern, "{}")
	if !variable {
		return "", "", p == pattern
	}
	id, ok = strings.CutPrefix(p, before)
	if !ok {
		return "", "", false
	}
	id, ok = strings.CutSuffix(id, after)
	return id, "", ok && id != "" && !strings.Contains(id, "/")
}

// ServeHTTP implements http.Handler.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	path := r.URL.EscapedPath()
	for {
		// Clients whose base URL ends in a slash send two.
		port, rest, err := splitPort("/" + strings.TrimLeft(path, "/"))
		if err != nil {
			fail(w, err)
			return
		}
		if port == "" {
			path = rest
			break
		}
		if !apiPorts[port] {
			// That server may answer before it has read everything; the body stays
			// open for it. It is always supported here.
			_ = http.NewResponseController(w).EnableFullDuplex()
			h.ports.ServeHTTP(w, toPort(r, port, rest))
			return
		}
		path = rest
	}
	header := w.Header()
	header.Set("Access-Control-Allow-Origin", "*")
	header.Set("Cache-Control", "no-store")
	if r.Method == http.MethodOptions {
		header.Set("Access-Control-Allow-Methods", "GET, HEAD, POST, PUT, DELETE, OPTIONS")
		header.Set("Access-Control-Allow-Headers", "*, Authorization")
		w.WriteHeader(http.StatusNoContent)
		return
	}
	if err := h.dispatch(&call{w: w, r: r}, path); err != nil {
		h.cfg.Log.Debug("request failed", "method", r.Method, "path", path, "error", err)
		fail(w, err)
	}
}

func (h *Handler) dispatch(c *call, path string) error {
	method := c.r.Method
	if method == http.MethodHead {
		method = http.MethodGet // net/http leaves out the body
	}
	known := false
	for _, r := range h.routes {
		id, rest, ok := match(r.pattern, path)
		if !ok {
			continue
		}
		if r.method != "" && r.method != method {
			known = true
			continue
		}
		id, err := url.PathUnescape(id)
		if err != nil {
			return errs.E("guest", errs.Invalid, "invalid percent-encoding in the path", err)
		}
		if r.method != "" {
			if err := rejectUnknownParams(r, c.r.URL.Query()); err != nil {
				return err
			}
		}
		c.id, c.rest = id, rest
		return r.serve(c)
	}
	if known {
		return &failure{status: http.StatusMethodNotAllowed, err: errs.E("guest", errs.Invalid, fmt.Sprintf("%s does not support %s", path, c.r.Method), nil)}
	}
	return errs.E("guest", errs.NotExist, fmt.Sprintf("the sandbox API has no route %s", path), nil)
}
