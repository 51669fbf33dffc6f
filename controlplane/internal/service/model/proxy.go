package model

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/internal/call"
	"agentdrive/controlplane/internal/outbound"
	"agentdrive/internal/errs"
)

const (
	defaultTimeout = 600 // seconds
	maxErrorBody   = 1 << 20
	// servedBy names the model that answered, which may be a fallback.
	servedBy = "X-Agentdrive-Model"
)

// forwardedHeaders are all that a provider sees of the client's. Others may hold credentials.
var forwardedHeaders = []string{
	"Accept", "Content-Type", "User-Agent", "Anthropic-Version", "Anthropic-Beta", "Openai-Beta", "Extra-Parameters", "Idempotency-Key",
}

// KeyHeaders implements gateway.ServiceBackend.
func (s *Service) KeyHeaders() []string { return []string{"X-Api-Key", "Api-Key", "X-Goog-Api-Key"} }

// Admits implements gateway.ServiceBackend. Sandboxes run untrusted code, so they need a key or a label.
func (s *Service) Admits(place string) bool { return identity.IsDeployed(place) }

// exchange is one request with its attempts.
type exchange struct {
	*Service
	*request
	call    *call.Call
	settles []func(call.Tokens)
}

// Serve implements gateway.Backend.
func (s *Service) Serve(workspace, name string, w http.ResponseWriter, r *http.Request) error {
	m, err := s.models.Get(r.Context(), workspace, name)
	if err != nil {
		return err
	}
	x := &exchange{Service: s, call: call.From(r.Context())}
	if x.request, err = readRequest(w, r); err != nil {
		return err
	}
	defer func() { x.settle(0, x.call.Tokens) }()
	if caller := x.call.Caller.Place; caller != "" {
		policies, err := s.CallerPolicies(r.Context(), workspace, caller)
		if err != nil {
			return err
		}
		if err := x.reserve(workspace, caller, policies); err != nil {
			return err
		}
	}
	// A refusal by a policy is final. Otherwise a fallback would defeat the policy.
	if err := x.reserve(workspace, "models/"+name, m.Spec.Policies); err != nil {
		return err
	}
	res, err := x.attempt(m)
	if err == nil && res.failedOver() || errors.As(err, new(unreachable)) {
		if other := x.fallBack(m); other != nil {
			res, err = other, nil
		}
	}
	if failure, ok := errors.AsType[unreachable](err); ok {
		return failure.refusal()
	} else if err != nil {
		return err
	}
	x.respond(w, res)
	return nil
}

func (x *exchange) reserve(workspace, place string, policies []string) error {
	if len(policies) == 0 || x.free() {
		return nil
	}
	settle, err := x.Policies.Reserve(x.Context(), workspace, place, policies, x.reservation())
	if err == nil {
		x.settles = append(x.settles, settle)
	}
	return err
}

// settle ends all reservations but the first keep.
func (x *exchange) settle(keep int, used call.Tokens) {
	for _, settle := range x.settles[keep:] {
		settle(used)
	}
	x.settles = x.settles[:keep]
}

// fallBack returns the first successful response of a fallback, or nil.
func (x *exchange) fallBack(primary *resource) *response {
	held := len(x.settles)
	for _, name := range primary.Spec.Fallbacks {
		m, err := x.models.Get(x.Context(), primary.Workspace, name)
		if err != nil || x.reserve(m.Workspace, "models/"+name, m.Spec.Policies) != nil {
			continue
		}
		if res, err := x.attempt(m); err == nil && res.succeeded() {
			x.call.Set("agentdrive.fallback", name)
			return res
		}
		x.settle(held, x.call.Tokens) // zero unless the client has left
	}
	return nil
}

// response is a provider's. Unless it succeeded, its body is in memory.
type response struct {
	*http.Response
	name       string // of the model resource
	upstream   upstream
	addedUsage bool
}

func (r *response) succeeded() bool { return r.StatusCode/100 == 2 }

// failedOver reports whether the fault lies with the provider or the account, not the request.
func (r *response) failedOver() bool {
	switch r.StatusCode {
	case http.StatusUnauthorized, http.StatusPaymentRequired, http.StatusForbidden, http.StatusNotFound, http.StatusRequestTimeout, http.StatusTooManyRequests:
		return true
	}
	return r.StatusCode >= http.StatusInternalServerError
}

// unreachable means that a provider gave no usable response.
type unreachable struct {
	status int
	reason string
}

func (u unreachable) Error() string { return u.reason }

func (u unreachable) refusal() error {
	return &call.Refusal{
		Status: u.status, Code: "PROVIDER_UNAVAILABLE", Message: u.reason,
		Retryable: true, Action: "try again, or check the model's connection",
	}
}

func (s *Service) upstreamOf(ctx context.Context, workspace, connection, model string) (u upstream, err error) {
	if u.connection, err = s.Connections.Open(ctx, workspace, connection); err != nil {
		return u, err
	}
	var known bool
	if u.provider, known = providerOf(u.connection.Integration); !known {
		return u,
			errs.Invalidf("connection %s is to %s, which is not a model provider; for an OpenAI-compatible server use openai with config.%s",
				connection, u.connection.Integration, outbound.Endpoint)
	}
	u.model = model
	return u, nil
}

func (x *exchange) attempt(m *resource) (*response, error) {
	if m.Spec.Disabled {
		return nil, errs.E("", errs.Unavailable, "model "+m.Name+" is disabled", nil)
	}
	u, err := x.upstreamOf(x.Context(), m.Workspace, m.Spec.Connection, m.Spec.Model)
	if err != nil {
		return nil, err
	}
	if !x.inference() && !x.free() && u.connection.Config[allPaths] != "true" {
		return nil, errs.E("", errs.Access,
			fmt.Sprintf("%s /%.100s is not an inference request; an administrator can allow it with config.%s on the connection",
				x.Method, x.op.path, allPaths), nil)
	}
	if other := x.otherAdvisor(u.model); other != "" && u.connection.Config[allPaths] != "true" {
		return nil, errs.E("", errs.Access,
			fmt.Sprintf("the advisor tool names the model %.100q instead of %s; an administrator can allow it with config.%s on the connection",
				other, u.model, allPaths), nil)
	}
	res, err := x.send(x.request, u, time.Duration(cmp.Or(m.Spec.Timeout, defaultTimeout))*time.Second)
	if err == nil {
		res.name = m.Name
	} else if x.Context().Err() != nil && x.inference() { // the provider may have read the prompt
		x.call.Tokens.Input = x.textSize() / bytesPerToken
		x.chargeBackground()
	}
	return res, err
}

// chargeBackground counts all that a background response may generate, because the
// gateway will not see its usage.
func (x *exchange) chargeBackground() {
	if x.background() {
		x.call.Tokens.Output = max(x.call.Tokens.Output, x.reservation().Output)
	}
}

// send waits for the response's header for at most timeout.
func (s *Service) send(r *request, u upstream, timeout time.Duration) (*response, error) {
	body, addedUsage, err := r.encode(u)
	if err != nil {
		return nil, err
	}
	to, header, err := u.locate(r.op, r.URL.Query())
	if err != nil {
		return nil, err
	}
	for _, name := range forwardedHeaders {
		if values := r.Header[name]; values != nil {
			header[name] = values
		}
	}
	if r.fields != nil {
		header.Set("Content-Type", "application/json")
	}
	ctx, cancel := context.WithCancel(r.Context()) // ends with the client's request
	timer := time.AfterFunc(timeout, cancel)
	defer timer.Stop()
	out, err := http.NewRequestWithContext(ctx, r.Method, to.String(), bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	out.Header = header
	fail := func(status int, format string, args ...any) (*response, error) {
		return nil, unreachable{status, fmt.Sprintf("the provider at %s ", to.Host) + fmt.Sprintf(format, args...)}
	}
	reply, err := s.Transport.RoundTrip(out)
	switch {
	case r.Context().Err() != nil:
		return nil, errs.E("", errs.Canceled, "the client has disconnected", err)
	case err != nil && ctx.Err() != nil:
		return fail(http.StatusGatewayTimeout, "did not respond within %v", timeout)
	case err != nil:
		return fail(http.StatusBadGateway, "is unreachable: %v", err)
	}
	res := &response{Response: reply, upstream: u, addedUsage: addedUsage}
	if res.succeeded() {
		return res, nil
	}
	defer reply.Body.Close()
	text, err := io.ReadAll(io.LimitReader(reply.Body, maxErrorBody))
	if err != nil || reply.StatusCode < http.StatusBadRequest { // a redirect would take the key elsewhere
		return fail(http.StatusBadGateway, "sent an unusable response with status %d; check the connection's endpoint", reply.StatusCode)
	}
	if key := u.connection.Secret[apiKey]; key != "" {
		text = bytes.ReplaceAll(text, []byte(key), []byte("********"))
	}
	res.Body = io.NopCloser(bytes.NewReader(text))
	return res, nil
}

func (x *exchange) respond(w http.ResponseWriter, res *response) {
	defer res.Body.Close()
	x.call.Set("gen_ai.provider.name", res.upstream.name)
	x.call.Set("gen_ai.request.model", res.upstream.model)
	copyHeaders(w.Header(), res.Header)
	w.Header().Set(servedBy, res.name)
	w.WriteHeader(res.StatusCode)
	var m meter
	err := relay(w, res.Response, &m, res.addedUsage)
	if res.succeeded() && x.inference() {
		var estimated bool
		if x.call.Tokens, estimated = m.total(x.textSize(), err == nil); estimated {
			x.call.Set("agentdrive.usage.estimated", "true")
			x.chargeBackground()
		}
	} else if x.Method == http.MethodPost && !x.free() {
		x.call.Tokens = m.reported
	}
	if err != nil && x.Context().Err() == nil {
		panic(http.ErrAbortHandler) // the client must not take a cut response for a whole one
	}
}
