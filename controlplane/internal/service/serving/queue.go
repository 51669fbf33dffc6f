package serving

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/call"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
	"agentdrive/internal/manifest"
)

const (
	maxAsyncBody     = 64 << 10  // of a request, and what is kept of a response
	maxAsyncEncoded  = 100 << 10 // a request and its response share one record
	maxQueued        = 256       // per resource
	maxRunning       = 16        // per resource
	queueWorkers     = 128
	asyncSeconds     = 900
	callbackAttempts = 10
	requestIDHeader  = "X-Async-Request-Id"
)

type asyncRequest struct {
	Workspace, Name string
	Config          TriggerConfig
	Payload         string // an encrypted payload
}

type payload struct {
	Method, URI string
	Trigger     string `json:",omitempty"` // path of the trigger that received it
	Header      http.Header
	Body        []byte
}

type asyncProgress struct {
	Failures int // of the request or, once it has a Response, of its callback
	Due      time.Time
	Response *workload.Recorder
}

// queued is stored under the UID of its resource instead of a workspace.
type queued = kernel.Resource[asyncRequest, asyncProgress]

// queue runs each accepted asynchronous request at least once.
type queue struct {
	*Service
	requests         *kernel.Collection[asyncRequest, asyncProgress]
	callbacks        http.RoundTripper
	pending, running tally
}

// tally is a set of requests for each resource.
type tally struct {
	mu   sync.Mutex
	sets map[string]map[string]bool
}

// add returns the new size of the set.
func (t *tally) add(r *queued) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.sets == nil {
		t.sets = map[string]map[string]bool{}
	}
	if t.sets[r.Workspace] == nil {
		t.sets[r.Workspace] = map[string]bool{}
	}
	t.sets[r.Workspace][r.Name] = true
	return len(t.sets[r.Workspace])
}

func (t *tally) remove(r *queued) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.sets[r.Workspace], r.Name)
	if len(t.sets[r.Workspace]) == 0 {
		delete(t.sets, r.Workspace)
	}
}

// accept responds once the request is stored.
func (q *queue) accept(workspace, name, trigger string, w http.ResponseWriter, req *http.Request) error {
	owner, err := q.resources.Get(req.Context(), workspace, name)
	if err != nil {
		return err
	}
	t := owner.Spec.Trigger
	if owner.Deleted != nil || owner.Spec.Disabled || t.disabled() {
		return errs.E("", errs.Unavailable, q.Kind+" "+name+" or its trigger is disabled", nil)
	}
	body, err := io.ReadAll(io.LimitReader(req.Body, maxAsyncBody+1))
	if err != nil {
		return errs.Invalidf("the request body is incomplete")
	}
	id := kernel.NewUID()
	req.Header.Del("Accept-Encoding") // the callback carries the response as text
	if err := q.add(req.Context(), owner, id, t.Configuration, payload{req.Method, req.URL.RequestURI(), trigger, req.Header, body}); err != nil {
		return err
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set(requestIDHeader, id)
	fmt.Fprintln(w, `{"success":true}`)
	return nil
}

// add stores a request. It returns errs.Busy if the queue is full, and errs.Exist if it has that ID.
func (q *queue) add(ctx context.Context, owner *resource, id string, c TriggerConfig, in payload) error {
	in.Header.Set(requestIDHeader, id)
	encoded, err := json.Marshal(in)
	if err != nil || len(in.Body) > maxAsyncBody || len(encoded) > maxAsyncEncoded {
		return errs.Invalidf("an asynchronous request is limited to a 64 KiB body and 12 KiB of headers; put larger input on a drive")
	}
	r := &queued{Workspace: owner.UID, Name: id, Spec: asyncRequest{owner.Workspace, owner.Name, c, q.vault.Encrypt(owner.Workspace, id, string(encoded))}}
	if q.pending.add(r) > maxQueued {
		err = errs.E("", errs.Busy, fmt.Sprintf("%s %s has %d unfinished asynchronous requests", q.Kind, owner.Name, maxQueued), nil)
	} else {
		err = q.requests.Create(ctx, r)
	}
	if err != nil {
		q.pending.remove(r)
	}
	return err
}

// Reconcile makes one attempt at a request or its callback.
func (q *queue) Reconcile(ctx context.Context, r *queued) (next time.Time, err error) {
	q.pending.add(r)
	if time.Now().Before(r.Status.Due) {
		return r.Status.Due, nil
	}
	defer q.running.remove(r)
	if q.running.add(r) > maxRunning {
		return time.Now().Add(time.Second), nil
	}
	p, err := q.awaitPool(ctx, r.Spec.Workspace, r.Spec.Name)
	if err != nil && !errs.Is(err, errs.NotExist) {
		return next, err
	}
	if err == nil && p.uid == r.Workspace && !q.step(ctx, p, r) {
		return time.Now(), ctx.Err()
	}
	q.pending.remove(r)
	r.Deleted = new(time.Now())
	return next, nil
}

// step does not count an attempt that a shutdown has interrupted.
func (q *queue) step(ctx context.Context, p *pool, r *queued) (done bool) {
	if r.Status.Response == nil {
		res := q.attempt(ctx, r)
		if ctx.Err() != nil {
			return false
		}
		p.log.Add(fmt.Sprintf("agentdrive: asynchronous request %s, attempt %d: status %d", r.Name, r.Status.Failures+1, res.Status))
		if res.Status < http.StatusInternalServerError || r.Status.Failures >= r.Spec.Config.Retry {
			r.Status = asyncProgress{Response: res}
			return r.Spec.Config.CallbackURL == ""
		}
	} else {
		err := q.sendCallback(ctx, r)
		if err == nil || ctx.Err() != nil {
			return err == nil
		}
		p.log.Add(fmt.Sprintf("agentdrive: callback of %s, attempt %d of %d: %v", r.Name, r.Status.Failures+1, callbackAttempts, err))
		if r.Status.Failures+1 == callbackAttempts {
			return true
		}
	}
	r.Status.Failures++
	r.Status.Due = time.Now().Add(time.Second << r.Status.Failures)
	return false
}

func (q *queue) attempt(ctx context.Context, r *queued) *workload.Recorder {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(cmp.Or(r.Spec.Config.Timeout, asyncSeconds))*time.Second)
	defer cancel()
	res := workload.NewRecorder(maxAsyncBody)
	switch err := q.replay(ctx, r, res); {
	case ctx.Err() != nil:
		res = &workload.Recorder{Status: http.StatusGatewayTimeout}
	case err != nil:
		res = &workload.Recorder{Status: http.StatusBadGateway}
		if refusal, ok := errors.AsType[*call.Refusal](err); ok {
			res.Status = refusal.Status
		}
		fmt.Fprint(res, api.PublicText(err))
	}
	return res
}

func (q *queue) replay(ctx context.Context, r *queued, w http.ResponseWriter) (err error) {
	var in payload
	text, err := q.vault.Open(r.Spec.Workspace, manifest.Variable{Name: r.Name, Value: r.Spec.Payload})
	if err != nil {
		return err
	}
	if err := json.Unmarshal([]byte(text), &in); err != nil {
		return err
	}
	// httputil.ReverseProxy reports a truncated response only under a server, by panicking.
	ctx = context.WithValue(ctx, http.ServerContextKey, &http.Server{})
	defer func() {
		if cause := recover(); cause == http.ErrAbortHandler {
			err = errs.E("", errs.Unavailable, "the response was interrupted", nil)
		} else if cause != nil {
			panic(cause)
		}
	}()
	req, err := http.NewRequestWithContext(ctx, in.Method, "http://localhost"+in.URI, bytes.NewReader(in.Body))
	if err != nil {
		return err
	}
	req.Header = in.Header
	return q.proxy(r.Spec.Workspace, r.Spec.Name, in.Trigger, w, req)
}
