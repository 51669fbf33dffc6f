// Package preview publishes ports of sandboxes, each under a host name of its
// own. Its records are keyed by the UID of their sandbox instead of a workspace.
package preview

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"time"

	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/region"
)

// Sandboxes finds and reaches sandboxes.
type Sandboxes interface {
	// UID returns errs.NotExist for a sandbox that is unknown or has ended.
	UID(ctx context.Context, workspace, name string) (string, error)
	// ServeUID passes a request to the API of that sandbox.
	ServeUID(workspace, name, uid string, w http.ResponseWriter, r *http.Request) error
}

// Config configures a Service.
type Config struct {
	Records   kernel.Records
	Sandboxes Sandboxes
	Domains   []string // the first is the default
	Key       []byte   // derives host names and tokens
	Log       *slog.Logger
	// Gateway returns the gateway's URL for a client that reached the API at base.
	Gateway func(base string) string
	// IsCredential reports whether r carries a credential of the platform.
	IsCredential func(r *http.Request) bool
	Regions      region.Regions
	// RegionOf returns the region of a sandbox.
	RegionOf  func(ctx context.Context, workspace, sandbox string) (string, error)
	LookupTXT func(ctx context.Context, name string) ([]string, error)
	// Fail responds with an error of the gateway.
	Fail func(w http.ResponseWriter, err error)
}

// Kinds of records.
const previewKind, domainKind = "preview", "custom-domain"

// Service is the API and the proxy of previews.
type Service struct {
	Config
	previews *kernel.Collection[stored, struct{}]
	domains  *kernel.Collection[registration, struct{}]

	writing  sync.Mutex // held during a change of records or a load of routes; taken before mu
	mu       sync.RWMutex
	routes   map[string]*route  // by host; a cache of all records
	verified map[string]*domain // by name; likewise
	loaded   bool
}

type stored struct {
	Workspace string      `json:"workspace"`
	Sandbox   string      `json:"sandbox"`
	Host      string      `json:"host"`
	Spec      PreviewSpec `json:"spec"`
	Ends      time.Time   `json:"ends,omitzero"`
	Tokens    []token     `json:"tokens,omitempty"`
}

// token is stored without its value, which is derived.
type token struct {
	ID      string    `json:"id"`
	Name    string    `json:"name"`
	Expires time.Time `json:"expires"`
}

type resource = kernel.Resource[stored, struct{}]

func expired(r *resource) bool { return !r.Spec.Ends.IsZero() && !time.Now().Before(r.Spec.Ends) }

// New returns the service.
func New(c Config) *Service {
	return &Service{
		Config: c, routes: map[string]*route{},
		previews: kernel.NewCollection[stored, struct{}](c.Records, previewKind),
		domains:  kernel.NewCollection[registration, struct{}](c.Records, domainKind),
	}
}

// Run removes expired previews until ctx ends.
func (s *Service) Run(ctx context.Context) {
	loop := kernel.Loop[stored, struct{}]{Resources: s.previews, Reconciler: expirer{s}, Log: s.Log}
	loop.Run(ctx)
}

type expirer struct{ *Service }

func (s expirer) Reconcile(ctx context.Context, r *resource) (time.Time, error) {
	if !expired(r) {
		return r.Spec.Ends, nil
	}
	return time.Time{}, s.write(ctx, func() error { return s.remove(ctx, r) })
}

// RemoveAll removes the previews of a sandbox.
func (s *Service) RemoveAll(ctx context.Context, sandboxUID string) error {
	return s.previews.Each(ctx, sandboxUID, func(r *resource) error {
		return s.write(ctx, func() error { return s.remove(ctx, r) })
	})
}

// remove must be called within write.
func (s *Service) remove(ctx context.Context, r *resource) error {
	err := s.previews.Remove(ctx, r)
	if err == nil {
		s.unpublish(r)
	}
	return err
}

// derive returns a secret that can be computed only with the key.
func (s *Service) derive(bytes int, parts ...string) string {
	mac := hmac.New(sha256.New, s.Key)
	mac.Write([]byte("preview/" + strings.Join(parts, "/")))
	return hex.EncodeToString(mac.Sum(nil)[:bytes])
}

func (s *Service) tokenValue(r *resource, t token) string { return s.derive(20, "token", r.UID, t.ID) }
