package workload

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
	"agentdrive/internal/manifest"
)

// Host is the Backend that runs each instance as a sandbox on one host.
type Host struct {
	Agent node.Agent
	// BeforeDelete, unless nil, is called after the grace period of Stop. Its error ends Stop.
	BeforeDelete func(ctx context.Context, id string) error

	states StateCache
}

// Start implements Backend.
func (h *Host) Start(ctx context.Context, s Spec) error {
	if _, err := h.Agent.Start(ctx, s.NodeSpec()); err != nil {
		return err
	}
	return h.Mount(ctx, s.ID, s.Drives)
}

// AwaitReadyPort waits for the SANDBOX_READY_PORT of a command that had to wait for its drives.
func (h *Host) AwaitReadyPort(ctx context.Context, id string) error {
	return h.call(ctx, id, http.MethodGet, "/entrypoint/ready", nil, &response{})
}

// Mount mounts drives into an instance. It can be repeated.
func (h *Host) Mount(ctx context.Context, id string, drives []manifest.Drive) error {
	parentsFirst := func(a, b manifest.Drive) int { return strings.Compare(a.MountPath, b.MountPath) }
	for _, d := range slices.SortedFunc(slices.Values(drives), parentsFirst) {
		request := map[string]any{
			"driveName": d.Name, "mountPath": d.MountPath, "drivePath": d.DrivePath, "readOnly": d.ReadOnly, "acl": d.ACL, "inotify": d.Inotify,
		}
		if d.NoInotify { // an older agent refuses the field
			request["noInotify"] = true
		}
		body, err := json.Marshal(request)
		if err == nil {
			err = h.call(ctx, id, http.MethodPost, "/drives/mount", body, &response{})
		}
		if err != nil {
			return fmt.Errorf("drive %s: %w", d.Name, err)
		}
	}
	return nil
}

// Status implements Backend.
func (h *Host) Status(ctx context.Context, id string) (status node.CommandStatus, err error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	var reply response
	var since time.Time
	callErr := h.call(ctx, id, http.MethodGet, "/entrypoint", nil, &reply)
	if callErr != nil {
		since = time.Now()
	}
	states, err := h.states.Since(ctx, h.Agent, since)
	switch state, listed := states[id]; {
	case err != nil:
		return status, err
	case state.Phase == node.Failed:
		return status, errs.E("", errs.NotExist, "the instance has stopped: "+state.Reason, nil)
	case callErr != nil && !listed:
		return status, errs.E("", errs.NotExist, "the instance is no longer running", nil)
	case callErr != nil:
		return status, callErr
	}
	err = json.Unmarshal(reply.body, &status)
	return status, err
}

// Logs implements Backend.
func (h *Host) Logs(ctx context.Context, id string, line func(string)) error {
	return h.call(ctx, id, http.MethodGet, "/entrypoint/output", nil, &response{line: func(text string) {
		if stream, text, _ := strings.Cut(text, ":"); stream == "stdout" || stream == "stderr" {
			line(text)
		}
	}})
}

// Proxy implements Backend.
func (h *Host) Proxy(id string, port int, w http.ResponseWriter, r *http.Request) {
	prefix, target := "/port/"+strconv.Itoa(port), *r.URL
	target.Path, target.RawPath = prefix+r.URL.Path, prefix+r.URL.EscapedPath()
	r = r.WithContext(r.Context())
	r.URL = &target
	h.Agent.ServeSandbox(id, w, r)
}

// Stop implements Backend.
func (h *Host) Stop(ctx context.Context, id string, grace time.Duration) error {
	if agent, ok := h.Agent.(node.Signaler); ok {
		deadline := time.Now().Add(grace)
		for sig := syscall.SIGTERM; ctx.Err() == nil && time.Now().Before(deadline); sig = 0 {
			if left, err := agent.Signal(id, sig); err != nil || left == 0 {
				break // Delete kills what remains
			}
			time.Sleep(20 * time.Millisecond)
		}
	}
	if h.BeforeDelete != nil {
		if err := h.BeforeDelete(ctx, id); err != nil {
			return err
		}
	}
	return h.Agent.Delete(ctx, id)
}

// call sends a request to the instance's sandbox API.
func (h *Host) call(ctx context.Context, id, method, path string, body []byte, reply *response) error {
	req, err := http.NewRequestWithContext(ctx, method, "http://"+id+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	reply.header, reply.status = http.Header{}, http.StatusOK
	h.Agent.ServeSandbox(id, reply, req)
	if reply.status == http.StatusOK {
		return nil
	}
	var failure struct{ Error string }
	if json.Unmarshal(reply.body, &failure) != nil {
		failure.Error = http.StatusText(reply.status)
	}
	if reply.status == http.StatusBadRequest {
		return errs.E("", errs.Invalid, failure.Error, nil)
	}
	return errs.E("", errs.Unavailable, failure.Error, nil)
}

// maxBuffered bounds what an instance can make this process hold.
const maxBuffered = 1 << 20

// response collects a body, or streams it by lines.
type response struct {
	header http.Header
	status int
	body   []byte
	line   func(string)
}

func (r *response) Header() http.Header    { return r.header }
func (r *response) WriteHeader(status int) { r.status = status }

func (r *response) Write(p []byte) (int, error) {
	if len(r.body) > maxBuffered {
		return 0, bytes.ErrTooLarge
	}
	r.body = append(r.body, p...)
	for r.line != nil && r.status == http.StatusOK {
		line, rest, found := bytes.Cut(r.body, []byte("\n"))
		if !found {
			break
		}
		r.line(string(line))
		r.body = rest
	}
	return len(p), nil
}
