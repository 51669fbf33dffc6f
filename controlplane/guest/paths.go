package guest

import (
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/internal/pathprobe"
)

// path is the file that a call is about. A relative path is refused behind a proxy that rewrites paths.
// Behind a proxy that nobody has checked, it is refused if it fits only the root, as mnt/a does.
func (h *Handler) path(c *call) (string, error) {
	p, err := resolve(c.rest, h.cfg.Dir, home())
	proxy := pathprobe.Result(c.r.Header.Get(pathprobe.Header))
	if err != nil || proxy == "" {
		return p, err
	}
	fromRoot, _ := resolve(c.rest, "/", home()) // what the client has meant, if a proxy has removed a slash
	switch {
	case p == fromRoot:
		return p, nil
	case proxy == pathprobe.Rewritten:
		return "", errs.E("guest", errs.Invalid, fmt.Sprintf("a proxy rewrites paths, so this may mean %s or %s; %s", fromRoot, p, pathprobe.Remedy), nil)
	case startsIn("/", fromRoot) && !startsIn(h.cfg.Dir, fromRoot):
		return "", errs.E("guest", errs.Invalid, fmt.Sprintf("a proxy may have changed %s into a path below %s; if you mean %s, write that in full, and otherwise %s",
			fromRoot, h.cfg.Dir, p, pathprobe.Remedy), nil)
	}
	return p, nil
}

// startsIn reports whether dir has an entry with the first name of the absolute path p.
func startsIn(dir, p string) bool {
	first, _, _ := strings.Cut(p[1:], "/")
	_, err := os.Lstat(filepath.Join(dir, first))
	return err == nil
}

// home is where "~" leads.
func home() string {
	if dir := os.Getenv("HOME"); filepath.IsAbs(dir) {
		return dir
	}
	return "/root"
}

// resolve turns the escaped path of a request into an absolute one. With an
// escaped slash it is absolute whatever it begins with, because clients escape
// whole paths; otherwise it counts from dir unless it begins with a slash. "~"
// is home.
func resolve(escaped, dir, home string) (string, error) {
	p, err := url.PathUnescape(escaped)
	if err != nil || strings.Contains(p, "\x00") {
		return "", errs.E("guest", errs.Invalid, "invalid percent-encoding in the path", err)
	}
	whole := strings.Contains(escaped, "%2F") || strings.Contains(escaped, "%2f")
	return absolute(p, whole, dir, home), nil
}

// local makes a path from a JSON body absolute.
func (h *Handler) local(p string) string { return absolute(p, false, h.cfg.Dir, home()) }

// absolute makes p absolute and clean. A whole path is absolute even without
// its first slash.
func absolute(p string, whole bool, dir, home string) string {
	switch {
	case p == "~" || strings.HasPrefix(p, "~/"):
		return filepath.Join(home, p[1:])
	case whole || strings.HasPrefix(p, "/"):
		return filepath.Clean("/" + p)
	}
	return filepath.Join(dir, p)
}
