// Package call describes a request through the gateway, for the services that
// answer, limit and record it.
package call

import (
	"context"
	"time"

	"agentdrive/controlplane/identity"
)

// Tokens counts the tokens of a language model.
type Tokens struct {
	Input  int64 `json:"input"`
	Output int64 `json:"output"`
}

// Plus returns the sum.
func (t Tokens) Plus(o Tokens) Tokens { return Tokens{t.Input + o.Input, t.Output + o.Output} }

// Minus returns the difference.
func (t Tokens) Minus(o Tokens) Tokens { return Tokens{t.Input - o.Input, t.Output - o.Output} }

// Call is one request. Only the goroutine that serves it may use it.
type Call struct {
	Workspace string
	Kind      string // as in the path, such as models
	Name      string
	Caller    identity.Principal // zero if anonymous

	// The backend fills in the rest.
	Tokens     Tokens
	Attributes map[string]string // of the request's span
	Err        error             // why the gateway itself refused it
	Forwarded  bool              // to the leader, which records it
}

// Outcome is what telemetry keeps of a Call.
type Outcome struct {
	Workspace, Place    string
	CallerPlace         string `json:",omitempty"`
	Status              int
	Failed              bool  `json:",omitempty"`
	Start               int64 // Unix nanoseconds
	FirstByte, Duration time.Duration
	Tokens              Tokens `json:",omitzero"`
	Trace               string `json:",omitempty"` // its ID, if there are a Span and a Log
	Span, Log           []byte `json:",omitempty"` // OTLP
}

// Place is KIND/NAME.
func (c *Call) Place() string { return c.Kind + "/" + c.Name }

// Set adds an attribute.
func (c *Call) Set(key, value string) {
	if c.Attributes == nil {
		c.Attributes = map[string]string{}
	}
	c.Attributes[key] = value
}

type contextKey struct{}

// With attaches c to a context.
func With(ctx context.Context, c *Call) context.Context {
	return context.WithValue(ctx, contextKey{}, c)
}

// From returns the attached call, or an empty one.
func From(ctx context.Context) *Call {
	if c, ok := ctx.Value(contextKey{}).(*Call); ok {
		return c
	}
	return &Call{}
}

// Refusal is an error that the gateway sends with this status and code.
type Refusal struct {
	Status     int
	Code       string
	Message    string
	Action     string // what the client can do
	Retryable  bool   // soon, without any change
	RetryAfter time.Duration
}

// Error implements error.
func (r *Refusal) Error() string { return r.Message }
