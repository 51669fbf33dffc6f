package guest

import (
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"agentdrive/internal/errs"
)

// path is the file that a call is about.
func (h *Handler) path(c *call) (string, error) {
	return resolve(c.rest, h.cfg.Dir, home())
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
