package console

import (
	"bytes"
	"crypto/sha256"
	"embed"
	"encoding/base64"
	"fmt"
	"io/fs"
	"net/http"
	"path"
	"regexp"
	"strings"
	"sync"
	"time"

	"agentdrive/controlplane/api"
)

// prefix is the console's path on the API's listeners.
const prefix = "/console/"

//go:embed web
var web embed.FS

// contentTypes does not depend on the host's MIME tables, because browsers refuse
// a module of another type.
var contentTypes = map[string]string{
	".html": "text/html; charset=utf-8", ".js": "text/javascript; charset=utf-8", ".css": "text/css; charset=utf-8",
	".svg": "image/svg+xml", ".txt": "text/plain; charset=utf-8",
}

// contentPolicy allows no other host, and no inline script but the import map.
// Trusted Types makes the browser refuse to parse any string as HTML. xterm.js needs
// inline styles.
var contentPolicy = sync.OnceValue(func() string {
	index, _ := web.ReadFile("web/index.html") // it is embedded
	sum := sha256.Sum256(regexp.MustCompile(`(?s)<script type="importmap">(.*?)</script>`).FindSubmatch(index)[1])
	return "default-src 'none'; script-src 'self' 'sha256-" + base64.StdEncoding.EncodeToString(sum[:]) + "'; style-src 'self' 'unsafe-inline'; " +
		"img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; " +
		"require-trusted-types-for 'script'; trusted-types 'none'"
})

// Site serves the console in front of the API.
type Site struct {
	API, Gateway http.Handler
	Who          api.Authenticator
}

// ServeHTTP implements http.Handler.
func (s Site) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch p := r.URL.Path; {
	case strings.HasPrefix(p, relayPrefix+"/"):
		s.relay(w, r)
	case r.Method != http.MethodGet && r.Method != http.MethodHead:
		s.API.ServeHTTP(w, r)
	case strings.HasPrefix(p, prefix):
		serveFile(w, r, web)
	case p+"/" == prefix, p == "/" && strings.Contains(r.Header.Get("Accept"), "text/html"):
		http.Redirect(w, r, prefix, http.StatusFound)
	case blaxelLink.MatchString(p) && !strings.HasPrefix(p, "/v0/"):
		http.Redirect(w, r, pageOfLink(p), http.StatusFound)
	case connectionLink.MatchString(p):
		http.Redirect(w, r, connectionLink.ReplaceAllString(p, prefix+"?workspace=$1#/models"), http.StatusFound)
	default:
		s.API.ServeHTTP(w, r)
	}
}

// blaxelLink matches the links that bl prints: the workspace, the kind and an optional name.
var blaxelLink = regexp.MustCompile(`^/([\w-]+)/global-agentic-network/([\w-]+)(/[\w.-]+)?/?$`)

// connectionLink matches the link that `bl apply` prints for a connection that exists.
var connectionLink = regexp.MustCompile(`^/([\w-]+)/workspace/settings/integrations/[\w.-]*$`)

// pageOfLink returns the console's address for a blaxelLink.
func pageOfLink(link string) string {
	m := blaxelLink.FindStringSubmatch(link)
	workspace, page := m[1], strings.TrimSuffix(m[2], "s")+"s"+m[3]
	switch m[2] {
	case "sandbox":
		page = "sandboxes" + m[3]
	case "volume-template", "volumetemplate", "vt":
		page = "volumes"
	}
	return prefix + "?workspace=" + workspace + "#/" + page
}

// frontPage explains the absence of the libraries, which only `make build` adds.
func frontPage(files fs.FS) string {
	if _, err := fs.Stat(files, "web/third_party"); err != nil {
		return "web/no-libraries.html"
	}
	return "web/index.html"
}

func serveFile(w http.ResponseWriter, r *http.Request, files fs.FS) {
	name := "web/" + strings.TrimPrefix(r.URL.Path, prefix)
	if name == "web/" || name == "web/index.html" {
		name = frontPage(files)
	}
	data, err := fs.ReadFile(files, name)
	if err != nil {
		http.NotFound(w, r)
		return
	}
	h := w.Header()
	h.Set("Content-Type", contentTypes[path.Ext(name)])
	h.Set("Content-Security-Policy", contentPolicy())
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cache-Control", "no-cache")
	h.Set("ETag", fmt.Sprintf(`"%.12x"`, sha256.Sum256(data)))
	http.ServeContent(w, r, name, time.Time{}, bytes.NewReader(data))
}
