package guest

import (
	"errors"
	"io"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/fsnotify/fsnotify"
	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// keepaliveLine stands in text streams so that nobody takes silence for a dead
// connection.
const keepaliveLine = "[keepalive]\n"

// watch streams the changes in a directory, with a path that ends in "/**" in
// everything below it.
func (h *Handler) watch(c *call) error {
	path, err := h.path(c)
	if err != nil {
		return err
	}
	params := c.r.URL.Query()
	w := watcher{ignore: node.IgnoredBy(params)}
	for _, dir := range params[node.ElsewhereParam] {
		if dir == "" {
			w.later = true
		} else {
			w.elsewhere = append(w.elsewhere, dir)
		}
	}
	c.w.Header().Set(node.WatchedHeader, (&url.URL{Path: path}).EscapedPath())
	if path, w.recursive = strings.CutSuffix(path, "/**"); path == "" {
		path = "/"
	}
	if err := isDir(path); err != nil {
		return err
	}
	if c.r.Method == http.MethodHead {
		return nil
	}
	if w.Watcher, err = fsnotify.NewWatcher(); err != nil {
		return watchError(err)
	}
	defer w.Close()
	if err := w.add(path, nil); err != nil {
		return err
	}
	c.w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	out := newStream(c)
	if err := out.flush(); err != nil {
		return nil // the client is gone
	}
	return w.run(c, path, out, h.cfg.Keepalive)
}

// watcher is one watch.
type watcher struct {
	*fsnotify.Watcher
	recursive bool
	ignore    node.Ignored
	elsewhere []string // directories whose changes others tell
	later     bool     // others tell what happens in mounts that come later, too
}

// run sends events until the client or the directory is gone.
func (w watcher) run(c *call, root string, out *stream, keepalive time.Duration) error {
	tick := time.NewTicker(keepalive)
	defer tick.Stop()
	send := func(op fsnotify.Op, path string) error {
		if w.ignore.Has(path) {
			return nil
		}
		return out.json(node.NewFileEvent(op.String(), path))
	}
	for {
		var err error
		select {
		case <-c.r.Context().Done():
			return nil
		case <-tick.C:
			_, err = io.WriteString(out, keepaliveLine)
		case <-w.Errors: // events were lost: the stream ends, so that the client looks and watches anew
			return nil
		case ev := <-w.Events:
			err = send(ev.Op, ev.Name)
			if err == nil && w.recursive && ev.Has(fsnotify.Create) {
				// What came into a new directory before it was watched is told now.
				err = w.add(ev.Name, func(p string) error { return send(fsnotify.Create, p) })
			}
			if ev.Name == root && ev.Has(fsnotify.Remove|fsnotify.Rename) {
				return nil
			}
		}
		if err == nil {
			err = out.flush()
		}
		if err != nil {
			return nil // the client is gone, or no more can be watched
		}
	}
}

// add watches dir and, if asked for, all directories below, and shows what it
// finds there to found. What is no directory is left out.
func (w watcher) add(dir string, found func(string) error) error {
	if w.isElsewhere(dir) {
		return nil
	}
	if !w.recursive {
		return watchError(w.Add(dir))
	}
	return filepath.WalkDir(dir, func(p string, d fs.DirEntry, err error) error {
		if err != nil {
			return nil // gone again, or not ours to read
		}
		later := found != nil && w.later && d.IsDir() && isMount(p)
		if w.ignore.Has(p) || isSystem(p) || w.isElsewhere(p) || later {
			if d.IsDir() {
				return filepath.SkipDir
			}
			return nil
		}
		if found != nil && p != dir {
			if err := found(p); err != nil {
				return err
			}
		}
		if !d.IsDir() {
			return nil
		}
		if err := w.Add(p); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return watchError(err)
		}
		return nil
	})
}

func (w watcher) isElsewhere(p string) bool {
	return slices.ContainsFunc(w.elsewhere, func(dir string) bool { return p == dir || strings.HasPrefix(p, dir+"/") })
}

// isSystem tells whether p holds the kernel's files, which change all the time.
func isSystem(p string) bool { return p == "/proc" || p == "/sys" || p == "/dev" }

func watchError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, unix.ENOSPC), errors.Is(err, unix.EMFILE):
		return errs.E("watch", errs.NoSpace, "inotify watch limit reached", err).
			WithHint("watch fewer directories, ignore some, or raise fs.inotify.max_user_watches on the host")
	case errors.Is(err, os.ErrPermission):
		return errs.E("watch", errs.Access, "", err)
	}
	return refused("watch", err)
}
