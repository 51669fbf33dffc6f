package agent

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Feeds tell what anybody changes on drives; metaclient.Client does.
type Feeds interface {
	// Follow returns a function that waits for changes in a subtree of a drive and
	// returns them; all that begin after Follow returned.
	Follow(ctx context.Context, drive, path string, recursive bool) (next func(context.Context) ([]meta.Change, error), err error)
}

const (
	watchPath = "watch/filesystem/" // slashes before it do not count

	// publishLimit is how long a directory that the sandbox has just made may take
	// to be known to the servers.
	publishLimit = 10 * time.Second
	publishPause = 50 * time.Millisecond
)

// serveWatch joins what the server in the sandbox sees of its own files with what
// the feeds tell of the drives that are mounted there, now or later: clients do not
// watch again when a stream ends.
func (a *Agent) serveWatch(id string, w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	changed := a.mounted.Next()
	mounts, err := a.drives.Mounts(ctx, id)
	if err != nil {
		a.proxy.serve(id, w, r) // it knows what to say of a sandbox that is not there
		return
	}
	answer, err := a.askWatch(r.WithContext(ctx), id, mounts)
	if err != nil {
		a.proxy.reverse.ErrorHandler(w, r, err)
		return
	}
	defer answer.Body.Close()
	watched, err := url.PathUnescape(answer.Header.Get(node.WatchedHeader))
	j := newJoined(a, id, watched, node.IgnoredBy(r.URL.Query()))
	if err == nil && answer.StatusCode == http.StatusOK && watched != "" {
		_, err = j.follow(ctx, mounts)
	}
	if err != nil {
		fail(w, http.StatusInternalServerError, "Failed to watch the drive: "+explain(err))
		return
	}
	maps.Copy(w.Header(), answer.Header)
	w.Header().Del(node.WatchedHeader)
	w.WriteHeader(answer.StatusCode)
	if answer.StatusCode != http.StatusOK {
		_, _ = io.Copy(w, answer.Body) // an error is a connection that broke
		return
	}
	go j.read(ctx, answer.Body)
	for j.write(ctx, w, changed) {
		changed = a.mounted.Next()
		if mounts, err = a.drives.Mounts(ctx, id); err != nil {
			return
		}
		if there, err := j.follow(ctx, mounts); err != nil || !there {
			return
		}
	}
}

// askWatch asks the server in the sandbox to leave the drives out, these and later
// ones.
func (a *Agent) askWatch(r *http.Request, id string, mounts []node.DriveMount) (*http.Response, error) {
	out := r.Clone(r.Context())
	out.RequestURI, out.URL.Scheme, out.URL.Host = "", "http", id
	out.URL.RawQuery += "&" + node.ElsewhereParam + "="
	for _, m := range mounts {
		out.URL.RawQuery += "&" + node.ElsewhereParam + "=" + url.QueryEscape(m.MountPath)
	}
	return a.proxy.reverse.Transport.RoundTrip(out)
}

// covering returns the mount in which dir lies and, if deep, those below it.
func covering(mounts []node.DriveMount, dir string, deep bool) []node.DriveMount {
	var list []node.DriveMount
	var in *node.DriveMount // the innermost
	for i, m := range mounts {
		switch {
		case below(dir, m.MountPath):
			if in == nil || len(m.MountPath) > len(in.MountPath) {
				in = &mounts[i]
			}
		case deep && below(m.MountPath, dir):
			list = append(list, m)
		}
	}
	if in != nil {
		list = append(list, *in)
	}
	return list
}

// below tells whether p is dir or lies in it.
func below(p, dir string) bool { return p == dir || dir == "/" || strings.HasPrefix(p, dir+"/") }

// joined is one stream of lines out of several.
type joined struct {
	a      *Agent
	id     string // sandbox
	dir    string // what is watched
	deep   bool   // and all directories below
	ignore node.Ignored
	lines  chan []byte   // whole ones
	ended  chan struct{} // holds one: the stream ends with its sources

	onDrive bool // dir was on a drive at the beginning: the sandbox does not watch it
	drives  map[place]*followed
	mounts  atomic.Pointer[[]node.DriveMount]
}

// place is a mount as it is compared.
type place struct{ drive, path, at string }

func placeOf(m node.DriveMount) place { return place{m.Drive, m.DrivePath, m.MountPath} }

// followed is a part of a drive of which a watch tells.
type followed struct {
	mount node.DriveMount
	at    string // path in the sandbox
	top   bool   // it is what is watched: the stream ends with it
	next  func(context.Context) ([]meta.Change, error)
	stop  func()
}

func newJoined(a *Agent, id, watched string, ignore node.Ignored) *joined {
	dir, deep := strings.CutSuffix(watched, "/**")
	return &joined{
		a: a, id: id, dir: path.Clean("/" + dir), deep: deep, ignore: ignore,
		lines: make(chan []byte), ended: make(chan struct{}, 1), drives: map[place]*followed{},
	}
}

// follow follows what the watch covers on drives, given what is mounted now. It
// returns false when nobody sees any more what is watched.
func (j *joined) follow(ctx context.Context, mounts []node.DriveMount) (there bool, err error) {
	first := j.mounts.Swap(&mounts) == nil
	want := map[place]bool{}
	onDrive := false
	for _, m := range covering(mounts, j.dir, j.deep) {
		key := placeOf(m)
		want[key] = true
		if j.drives[key] == nil {
			if err := j.begin(ctx, m); err != nil {
				return false, err
			}
		}
		onDrive = onDrive || j.drives[key].top
	}
	for key, f := range j.drives {
		if !want[key] {
			f.stop()
			delete(j.drives, key)
		}
	}
	if first {
		j.onDrive = onDrive
	}
	return onDrive || !j.onDrive, nil
}

// begin follows what the watch covers of a mounted drive. The sandbox sees it, so
// the servers will soon.
func (j *joined) begin(ctx context.Context, m node.DriveMount) (err error) {
	f := &followed{mount: m, at: m.MountPath, top: below(j.dir, m.MountPath)}
	if f.top {
		f.at = j.dir
	}
	subtree := path.Join(m.DrivePath, strings.TrimPrefix(f.at, m.MountPath))
	limit, cancel := context.WithTimeout(ctx, publishLimit)
	defer cancel()
	for {
		f.next, err = j.a.feeds.Follow(limit, m.Drive, subtree, j.deep)
		if err == nil {
			break
		}
		if !errs.Is(err, errs.NotExist) {
			return err
		}
		select {
		case <-limit.Done():
			return err
		case <-time.After(publishPause):
		}
	}
	ctx, f.stop = context.WithCancel(ctx)
	j.drives[placeOf(m)] = f
	go j.tell(ctx, f)
	return nil
}

// isMounted tells whether a drive is still where it was.
func (j *joined) isMounted(ctx context.Context, m node.DriveMount) bool {
	all, err := j.a.drives.Mounts(ctx, j.id)
	return err == nil && slices.ContainsFunc(all, func(o node.DriveMount) bool { return placeOf(o) == placeOf(m) })
}

// put passes a line on; false: nobody reads any more.
func (j *joined) put(ctx context.Context, line []byte) bool {
	select {
	case j.lines <- line:
		return true
	case <-ctx.Done():
		return false
	}
}

// end ends the stream, unless it ends already.
func (j *joined) end() {
	select {
	case j.ended <- struct{}{}:
	default:
	}
}

// read passes on the lines of the server in the sandbox.
func (j *joined) read(ctx context.Context, body io.Reader) {
	defer j.end()
	for in := bufio.NewReader(body); ; {
		line, err := in.ReadBytes('\n')
		if err != nil || !j.put(ctx, line) {
			return
		}
	}
}

// tell passes on what happens on a drive, until ctx ends. The stream ends when
// changes were lost, as with the server in the sandbox, or what is watched.
func (j *joined) tell(ctx context.Context, f *followed) {
	for {
		list, err := f.next(ctx)
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			j.end()
			return
		case !j.isMounted(ctx, f.mount):
			return // who took it away says so
		}
		for _, c := range list {
			p := path.Join(f.at, c.Path)
			if j.ignore.Has(p) || j.hidden(f, p) {
				continue
			}
			line, err := json.Marshal(node.NewFileEvent(string(c.Op), p))
			if err != nil || !j.put(ctx, append(line, '\n')) {
				return
			}
			if f.top && c.Path == "" && (c.Op == meta.Removed || c.Op == meta.Renamed) {
				j.end()
				return
			}
		}
	}
}

// hidden tells whether another drive is mounted over p.
func (j *joined) hidden(f *followed, p string) bool {
	return slices.ContainsFunc(*j.mounts.Load(), func(o node.DriveMount) bool {
		return o.MountPath != f.mount.MountPath && below(o.MountPath, f.at) && below(p, o.MountPath)
	})
}

// write sends lines. It returns true when changed is closed, false when the stream
// has ended or the client is gone.
func (j *joined) write(ctx context.Context, w http.ResponseWriter, changed <-chan struct{}) bool {
	ctl := http.NewResponseController(w)
	err := ctl.Flush() // the client knows then that it watches
	for err == nil {
		select {
		case line := <-j.lines:
			if _, err = w.Write(line); err == nil {
				err = ctl.Flush()
			}
		case <-changed:
			return true
		case <-j.ended:
			return false
		case <-ctx.Done():
			return false
		}
	}
	return false
}
