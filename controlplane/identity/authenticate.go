package identity

import (
	"context"
	"net/http"
	"strings"
	"sync"
	"time"

	"agentdrive/controlplane/internal/reach"
	"agentdrive/internal/errs"
)

// answerTTL is how long the result of checking a credential is cached. A credential
// that another process has revoked may work for this long, unless Changed is called.
const answerTTL = 5 * time.Second

// maxRecent bounds the answers that are kept.
const maxRecent = 4096

// recent are answers about credentials, by fingerprint and workspace.
type recent struct {
	mu   sync.Mutex // leaf; guards all
	list map[[2]string]answer
	age  uint64 // grows with forget
}

type answer struct {
	who   Principal
	until time.Time
}

func newRecent() *recent { return &recent{list: map[[2]string]answer{}} }

func (r *recent) find(key [2]string) (who Principal, age uint64, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	a, ok := r.list[key]
	return a.who, r.age, ok && time.Now().Before(a.until)
}

// add keeps an answer that was looked up at an age.
func (r *recent) add(key [2]string, who Principal, age uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if age != r.age {
		return // something changed meanwhile
	}
	if len(r.list) >= maxRecent {
		clear(r.list)
	}
	r.list[key] = answer{who, time.Now().Add(answerTTL)}
}

// forget is called after something was taken away from somebody.
func (r *recent) forget() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.age++
	clear(r.list)
}

// Copy returns a directory of the same records, with its own cache and Workloads.
func (d *Directory) Copy() *Directory {
	return &Directory{accounts: d.accounts, keys: d.keys, workspaces: d.workspaces, devices: d.devices, known: newRecent(), signer: d.signer, keyID: d.keyID}
}

// Changed takes the key of a record that another process has written, or "" for any.
func (d *Directory) Changed(key string) {
	if kind, _, _ := strings.Cut(key, "/"); kind == "" || kind == "account" || kind == "apikey" || kind == "workspace" {
		d.known.forget()
	}
}

// Authenticate finds out who sends a request: by X-Blaxel-Authorization, by
// Authorization, or by the parameter token where a browser can send no headers.
// errs.Refused: the credential is missing or not good. errs.Access: it has
// nothing to say in the workspace; "" is the credential's own.
func (d *Directory) Authenticate(r *http.Request, workspace string) (Principal, error) {
	credential := Credential(r)
	if credential == "" {
		return Principal{}, errs.E("identity", errs.Refused, "missing credentials", nil).
			WithHint("send an API key or a token as Authorization: Bearer KEY")
	}
	return d.identifyCached(r.Context(), credential, workspace)
}

func (d *Directory) identifyCached(ctx context.Context, credential, workspace string) (Principal, error) {
	key := [2]string{fingerprint(credential), workspace}
	who, age, ok := d.known.find(key)
	if ok {
		return who, nil
	}
	who, err := d.identify(ctx, credential, workspace)
	if err == nil && who.Kind != Workload { // those end at any moment, and nobody tells
		d.known.add(key, who, age)
	}
	return who, err
}

// Credential is what a request proves its sender by; "" if it does not try to.
func Credential(r *http.Request) string {
	for _, name := range []string{"X-Blaxel-Authorization", "Authorization"} {
		scheme, rest, _ := strings.Cut(strings.TrimSpace(r.Header.Get(name)), " ")
		if strings.EqualFold(scheme, "Bearer") && rest != "" {
			return strings.TrimSpace(rest)
		}
	}
	return r.URL.Query().Get("token")
}

// IsDeployed reports whether the workload at place is an agent, function or job. Those
// may call others with their own identity. Sandboxes run untrusted code, and need a label.
func IsDeployed(place string) bool {
	kind, _, _ := strings.Cut(place, "/")
	return kind == "agents" || kind == "functions" || kind == "jobs"
}

// MayCall reports whether p may get and call the workload at place in its workspace. If not,
// that workload may still admit it.
func (p Principal) MayCall(place string) bool {
	return p.Role != RoleWorkload || p.Place == place || IsDeployed(p.Place) && IsDeployed(place) || reach.Calls.Lists(p.Labels, place)
}

// bearer is what a credential says about who has it.
type bearer struct {
	account   *AccountRecord // nil: a workload
	workload  Principal
	workspace string // of requests that name none
	bound     bool   // good in that workspace only
	key       string // the id of the API key, if it is one
}

func (d *Directory) bearerOf(ctx context.Context, credential string) (bearer, error) {
	if strings.Count(credential, ".") == 2 {
		return d.bearerOfToken(ctx, credential)
	}
	return d.bearerOfKey(ctx, fingerprint(credential))
}

func (d *Directory) bearerOfKey(ctx context.Context, id string) (bearer, error) {
	k, err := d.keys.Get(ctx, everywhere, id)
	if errs.Is(err, errs.NotExist) || err == nil && !k.Spec.Expires.IsZero() && time.Now().After(k.Spec.Expires) {
		return bearer{}, refused(err)
	}
	if err != nil {
		return bearer{}, err
	}
	a, err := d.accountOf(ctx, k.Spec.Account, k.Spec.Holder)
	return bearer{account: a, workspace: k.Spec.Workspace, bound: k.Spec.Bound, key: id}, err
}

func (d *Directory) bearerOfToken(ctx context.Context, token string) (bearer, error) {
	c, err := d.verify(token, useAccess)
	if err != nil {
		return bearer{}, err
	}
	return d.bearerBy(ctx, c)
}

// bearerBy finds who has a token with these claims, if he exists still.
func (d *Directory) bearerBy(ctx context.Context, c *claims) (bearer, error) {
	if c.Kind != Workload {
		a, err := d.accountOf(ctx, c.Subject, c.Holder)
		return bearer{account: a, workspace: c.Workspace, bound: c.Bound}, err
	}
	if d.Workloads == nil {
		return bearer{}, refused(nil)
	}
	w, err := d.Workloads.Find(ctx, WorkloadIdentity{ID: c.Subject, Workspace: c.Workspace, Place: c.Place, Name: c.Name})
	if errs.Is(err, errs.NotExist) {
		return bearer{}, refused(err)
	}
	who := Principal{Kind: Workload, ID: w.ID, Name: w.Name, Workspace: w.Workspace, Role: RoleWorkload, Place: w.Place, Labels: w.Labels, Bound: true}
	return bearer{workload: who, workspace: w.Workspace, bound: true}, err
}

func (d *Directory) identify(ctx context.Context, credential, workspace string) (Principal, error) {
	b, err := d.bearerOf(ctx, credential)
	if err != nil {
		return Principal{}, err
	}
	return b.principalIn(workspace)
}

// principalIn returns who the bearer is in a workspace; "" is the credential's own.
func (b bearer) principalIn(workspace string) (Principal, error) {
	if workspace == "" {
		workspace = b.workspace
	}
	if b.bound && workspace != b.workspace {
		return Principal{}, stranger("this credential", workspace)
	}
	if b.account == nil {
		return b.workload, nil
	}
	a := b.account
	role := a.Spec.Roles[workspace]
	if role == "" {
		return Principal{}, stranger(a.Spec.Name, workspace)
	}
	return Principal{Kind: a.Spec.Kind, ID: a.Name, Name: a.Spec.Name, Workspace: workspace, Role: role, Bound: b.bound, key: b.key}, nil
}

func stranger(name, workspace string) error {
	return errs.E("identity", errs.Access, name+" has no access to workspace "+workspace, nil)
}
