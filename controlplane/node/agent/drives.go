package agent

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
	"agentdrive/internal/strictjson"
	"agentdrive/metaserver/meta"
)

const (
	drivesPath = "/drives/mount"

	mountLimit   = 30 * time.Second // for a drive to be usable
	unmountLimit = 30 * time.Second // for what was written to be published
	idleConn     = 90 * time.Second
	maxBody      = 1 << 20
	maxName      = 128
	maxPath      = 512
)

// mountRequest is the body of POST /drives/mount.
type mountRequest struct {
	DriveName string `json:"driveName" required:"true" doc:"NAME, or NAME@SNAPSHOT, which is read-only"`
	MountPath string `json:"mountPath" required:"true"`
	DrivePath string `json:"drivePath" doc:"The directory of the drive to mount; the default is /"`
	ReadOnly  bool   `json:"readOnly"`
	UIDMap    string `json:"uidMap"`
	GIDMap    string `json:"gidMap"`
	ACL       bool   `json:"acl,omitempty"`
	Inotify   bool   `json:"inotify,omitempty" doc:"Fail unless the changes of other mounts raise inotify events, as they do by default where possible"`
	NoInotify bool   `json:"noInotify,omitempty" doc:"Raise no inotify events for the changes of other mounts"`
}

// mountReply echoes the request.
type mountReply struct {
	Success bool   `json:"success"`
	Message string `json:"message"`
	mountRequest
}

// mountOutcome is the reply to an unmount, and the part of mountReply that the OpenAPI document shows.
type mountOutcome struct {
	Success   bool   `json:"success"`
	Message   string `json:"message"`
	MountPath string `json:"mountPath"`
}

type listReply struct {
	Mounts []mountRequest `json:"mounts"`
}

// Routes describes the part of the sandbox API that the host serves, for api.Options.Sandbox.
func Routes() []api.Route {
	return []api.Route{
		{Method: http.MethodPost, Path: drivesPath, ID: "MountSandboxDrive", Doc: "Mount a drive.", Body: mountRequest{}, Reply: mountOutcome{}},
		{Method: http.MethodGet, Path: drivesPath, ID: "ListSandboxMounts", Doc: "List the mounted drives.", Reply: listReply{}},
		{Method: http.MethodDelete, Path: drivesPath + "/{path}", ID: "UnmountSandboxDrive", Doc: "Unmount a drive, once its changes are durable.", Reply: mountOutcome{}},
	}
}

// serveDrives answers /drives/mount and, with a rest of the path, what is below.
func (a *Agent) serveDrives(id, rest string, w http.ResponseWriter, r *http.Request) {
	switch {
	case r.Method != http.MethodGet && r.URL.RawQuery != "":
		fail(w, http.StatusBadRequest, "this route takes no query parameters; mount options belong in the JSON body")
	case r.Method == http.MethodPost && rest == "":
		a.postMount(id, w, r)
	case r.Method == http.MethodGet && rest == "":
		a.getMounts(id, w, r)
	case r.Method == http.MethodDelete && rest != "":
		a.deleteMount(id, rest, w, r)
	default:
		fail(w, http.StatusMethodNotAllowed, r.Method+" is not allowed here")
	}
}

func (a *Agent) postMount(id string, w http.ResponseWriter, r *http.Request) {
	var q mountRequest
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxBody))
	if err == nil {
		err = strictjson.Unmarshal(body, &q)
	}
	if err != nil {
		fail(w, http.StatusBadRequest, "Invalid request: "+err.Error())
		return
	}
	m, err := q.mount()
	if err != nil {
		fail(w, http.StatusBadRequest, err.Error())
		return
	}
	// Clients do not ask again: it is done even if they go away.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), mountLimit)
	defer cancel()
	if err := a.fillDefaults(ctx, id, &m); err != nil {
		failMount(w, q.MountPath, err)
		return
	}
	q.ACL, q.Inotify, q.NoInotify = m.ACL, m.Inotify, m.NoInotify
	if finder, ok := a.runtime.(node.Finder); ok && (m.ACL || m.Inotify) {
		if st, _ := finder.Find(id); st.Isolation == node.IsolationGVisor { // Mount reports an unknown sandbox
			fail(w, http.StatusBadRequest, "acl and inotify do not work under gVisor, which has its own kernel; mount without them")
			return
		}
	}
	if err = a.drives.Mount(ctx, id, m); err == nil {
		err = a.announceMounts(ctx, id, m.MountPath)
	}
	if err != nil {
		failMount(w, q.MountPath, err)
		return
	}
	a.mounted.Notify()
	reply(w, http.StatusOK, mountReply{true, "Drive mounted successfully", q})
}

// reserved are directories of a sandbox in and above which no drive is mounted.
var reserved = []string{"/proc", path.Dir(node.InsideDir)}

var driveName = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9_-]*$`)

// mount checks a request and fills in what it leaves out.
func (q *mountRequest) mount() (m node.DriveMount, err error) {
	bad := func(format string, args ...any) error {
		return errs.E("", errs.Invalid, fmt.Sprintf(format, args...), nil)
	}
	drive, snapshot, isSnapshot := meta.SplitSnapshot(q.DriveName)
	if isSnapshot {
		if err := meta.CheckSnapshotName(snapshot); err != nil {
			return m, bad("driveName: %s", explain(err))
		}
		q.ReadOnly = true
	}
	switch {
	case q.DriveName == "":
		return m, bad("driveName is required")
	case len(drive) > maxName || !driveName.MatchString(drive):
		return m, bad("driveName %q: at most %d letters, digits, - and _, the first a letter or digit", q.DriveName, maxName)
	case q.Inotify && q.NoInotify:
		return m, bad("inotify and noInotify are both set; remove one of them")
	case q.MountPath == "":
		return m, bad("mountPath is required")
	case q.MountPath == "~" || strings.HasPrefix(q.MountPath, "~/"):
		return m, bad("mountPath %q: ~ is not expanded; use an absolute path such as /mnt/%s", q.MountPath, q.DriveName)
	}
	if !strings.HasPrefix(q.MountPath, "/") {
		q.MountPath = "/" + q.MountPath
	}
	if q.DrivePath == "" {
		q.DrivePath = "/"
	}
	for name, p := range map[string]string{"mountPath": q.MountPath, "drivePath": q.DrivePath} {
		switch {
		case !strings.HasPrefix(p, "/"):
			return m, bad("%s %q must start with /", name, p)
		case len(p) > maxPath:
			return m, bad("%s is longer than %d bytes", name, maxPath)
		case slices.Contains(strings.Split(p, "/"), ".."):
			return m, bad("%s %q must not contain ..", name, p)
		case strings.Contains(p, "\x00"):
			return m, bad("%s %q must not contain a zero byte", name, p)
		}
	}
	m = node.DriveMount{Drive: q.DriveName, DrivePath: path.Clean(q.DrivePath), MountPath: path.Clean(q.MountPath), ACL: q.ACL, Inotify: q.Inotify, NoInotify: q.NoInotify}
	if q.ReadOnly {
		m.Mode = meta.ReadOnly
	}
	if m.MountPath == "/" {
		return m, bad("mountPath must not be the root directory")
	}
	for _, own := range reserved {
		if strings.HasPrefix(m.MountPath+"/", own+"/") || strings.HasPrefix(own, m.MountPath+"/") {
			return m, bad("mountPath %q would hide what the sandbox needs in %s: choose another, such as /mnt/%s", q.MountPath, own, q.DriveName)
		}
	}
	if m.UID, err = ownerID("uidMap", q.UIDMap); err == nil {
		m.GID, err = ownerID("gidMap", q.GIDMap)
	}
	return m, err
}

// fillDefaults asks the sandbox for the IDs and options that a request left out.
func (a *Agent) fillDefaults(ctx context.Context, id string, m *node.DriveMount) error {
	h, err := a.Health(ctx, id)
	if err != nil {
		return err
	}
	if m.UID == nil {
		m.UID = h.DriveUID
	}
	if m.GID == nil {
		m.GID = h.DriveGID
	}
	m.ACL = m.ACL || h.DriveACL
	if !m.Inotify && !m.NoInotify {
		// The sandbox's option has never made a read-only mount fail. Such a mount gets events by default.
		m.Inotify, m.NoInotify = h.DriveInotify && m.Mode != meta.ReadOnly, h.DriveNoInotify
	}
	return nil
}

func formatOwnerID(id *uint32) string {
	if id == nil {
		return ""
	}
	return strconv.FormatUint(uint64(*id), 10)
}

func ownerID(name, text string) (*uint32, error) {
	if text == "" {
		return nil, nil
	}
	n, err := strconv.ParseUint(text, 10, 32)
	if err != nil {
		return nil, errs.E("", errs.Invalid, fmt.Sprintf("%s %q is not a non-negative integer", name, text), nil)
	}
	if n >= node.UnmappedID {
		return nil, errs.E("", errs.Invalid, fmt.Sprintf("%s %s: IDs in a sandbox must be below %d", name, text, node.UnmappedID), nil)
	}
	id := uint32(n)
	return &id, nil
}

// failMount answers with what clients look for: 409 for a path in use, and a
// text with "denied" or "timeout" where that is the reason.
func failMount(w http.ResponseWriter, at string, err error) {
	const prefix = "Failed to mount drive: "
	// The Go client sends failed requests again; only what passes by itself
	// is worth that.
	if !errs.Is(err, errs.Unavailable) && !errs.Is(err, errs.Timeout) {
		w.Header().Set("X-Should-Retry", "false")
	}
	switch errs.KindOf(err) {
	case errs.Exist:
		fail(w, http.StatusConflict, prefix+"mount path already in use: "+at)
	case errs.Busy:
		fail(w, http.StatusConflict, prefix+explain(err))
	case errs.Invalid:
		fail(w, http.StatusBadRequest, prefix+explain(err))
	case errs.Access, errs.Permission, errs.Refused:
		fail(w, http.StatusInternalServerError, prefix+"permission denied: "+explain(err))
	case errs.Timeout, errs.Unavailable:
		fail(w, http.StatusInternalServerError, prefix+"timeout waiting for mount point to be ready after 30s: "+explain(err))
	default:
		fail(w, http.StatusInternalServerError, prefix+explain(err))
	}
}

func explain(err error) string {
	text := err.Error()
	if hint := errs.HintOf(err); hint != "" {
		text += " (" + hint + ")"
	}
	return text
}

func (a *Agent) getMounts(id string, w http.ResponseWriter, r *http.Request) {
	all, err := a.drives.Mounts(r.Context(), id)
	if err != nil {
		fail(w, http.StatusInternalServerError, "Failed to list drives: "+explain(err))
		return
	}
	out := listReply{Mounts: []mountRequest{}}
	for _, m := range all {
		out.Mounts = append(out.Mounts, mountRequest{
			DriveName: m.Drive, MountPath: m.MountPath, DrivePath: m.DrivePath, ReadOnly: m.Mode == meta.ReadOnly,
			UIDMap: formatOwnerID(m.UID), GIDMap: formatOwnerID(m.GID), ACL: m.ACL, Inotify: m.Inotify, NoInotify: m.NoInotify,
		})
	}
	reply(w, http.StatusOK, out)
}

func (a *Agent) deleteMount(id, rest string, w http.ResponseWriter, r *http.Request) {
	at, err := url.PathUnescape(rest)
	if err != nil {
		fail(w, http.StatusBadRequest, "Invalid mount path: "+err.Error())
		return
	}
	// mnt%2Fx, %2Fmnt%2Fx, mnt/x and /mnt/x are one path.
	if at = path.Clean("/" + strings.TrimLeft(at, "/")); at == "/" {
		fail(w, http.StatusBadRequest, "mountPath is required")
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), unmountLimit)
	defer cancel()
	if err := a.drives.Unmount(ctx, id, at); err != nil {
		if !errs.Is(err, errs.Timeout) {
			w.Header().Set("X-Should-Retry", "false")
		}
		code := http.StatusInternalServerError
		if errs.Is(err, errs.Busy) {
			code = http.StatusConflict
		}
		fail(w, code, "Failed to unmount drive: "+explain(err))
		return
	}
	a.mounted.Notify()
	reply(w, http.StatusOK, mountOutcome{true, "Drive unmounted successfully", at})
}
