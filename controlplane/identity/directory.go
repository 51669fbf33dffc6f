package identity

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base32"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
)

// everywhere is the workspace under which records are kept that belong to none.
const everywhere = "all"

// Account is a person or a service account. A workload has none.
type Account struct {
	Kind        Kind            `json:"kind"`
	Name        string          `json:"name"` // e-mail address, or name of the service account
	Description string          `json:"description,omitempty"`
	Secret      string          `json:"secret,omitempty"` // fingerprint of a client's secret
	Roles       map[string]Role `json:"roles"`            // by workspace
}

// Key is an API key. The text of it is kept nowhere: its record is found by its
// fingerprint, which is also its id.
type Key struct {
	Name    string    `json:"name"`
	Account string    `json:"account"` // id
	Holder  string    `json:"holder"`  // UID of the account: a later one of the same id has not this key
	Expires time.Time `json:"expires,omitzero"`
	// Workspace is where the key was made, and the default of its requests. A Bound key
	// is valid only there, because somebody other than the account's owner may have it.
	Workspace string `json:"workspace"`
	Bound     bool   `json:"bound,omitempty"`
	// Salt is set for service accounts. Their keys are derived from it and the signing key: see SigningSecret.
	Salt string `json:"salt,omitempty"`
}

// Workspace is what separates users of one installation from each other.
type Workspace struct{}

type (
	// AccountRecord is a stored Account; its name is the id.
	AccountRecord = kernel.Resource[Account, struct{}]
	// KeyRecord is a stored Key; its name is the id.
	KeyRecord = kernel.Resource[Key, struct{}]
	// WorkspaceRecord is a stored Workspace; its UID is the id.
	WorkspaceRecord = kernel.Resource[Workspace, struct{}]
)

// Directory knows all accounts, keys and workspaces, and issues tokens. Safe for
// concurrent use.
type Directory struct {
	// Workloads is set before the first request; nil: there are none.
	Workloads Workloads

	accounts   *kernel.Collection[Account, struct{}]
	keys       *kernel.Collection[Key, struct{}]
	workspaces *kernel.Collection[Workspace, struct{}]
	devices    *kernel.Collection[Device, struct{}]
	signer     ed25519.PrivateKey
	keyID      string
	known      *recent

	startingDevice sync.Mutex // held from counting the devices until one is added
}

// signingKey is the record of the key that signs tokens; all processes of the
// control plane have the same.
const signingKey = "identity/signing-key"

// Open reads the directory. The first one ever makes the key that signs tokens.
func Open(ctx context.Context, records kernel.Records) (*Directory, error) {
	d := &Directory{
		accounts:   kernel.NewCollection[Account, struct{}](records, "account"),
		keys:       kernel.NewCollection[Key, struct{}](records, "apikey"),
		workspaces: kernel.NewCollection[Workspace, struct{}](records, "workspace"),
		devices:    kernel.NewCollection[Device, struct{}](records, "device"),
		known:      newRecent(),
	}
	seed := make([]byte, ed25519.SeedSize)
	rand.Read(seed) // does not fail
	text, err := json.Marshal(seed)
	if err != nil {
		return nil, err
	}
	if _, err := records.Put(ctx, signingKey, text, 0); err != nil && !errs.Is(err, errs.Exist) {
		return nil, errs.E("identity.open", errs.Other, "", err)
	}
	stored, err := records.Get(ctx, signingKey)
	if err != nil {
		return nil, errs.E("identity.open", errs.Other, "", err)
	}
	if err := json.Unmarshal(stored.Value, &seed); err != nil || len(seed) != ed25519.SeedSize {
		return nil, errs.E("identity.open", errs.Corrupt, "the record "+signingKey+" is not a valid key", err)
	}
	d.signer = ed25519.NewKeyFromSeed(seed)
	d.keyID = fingerprint(string(d.signer.Public().(ed25519.PublicKey)))[:16]
	return d, nil
}

// fingerprint stands for a secret with at least 128 random bits: nobody finds
// one from it, so it needs no salt and no slow hash. 32 lower-case letters and
// digits, 160 bits.
func fingerprint(secret string) string {
	sum := sha256.Sum256([]byte(secret))
	return strings.ToLower(base32.StdEncoding.EncodeToString(sum[:20]))
}

// newSecret makes a secret of 130 random bits.
func newSecret(prefix string) string { return prefix + strings.ToLower(rand.Text()) }

// UserID is the id of a person: the same for the same e-mail address, so that
// nobody is two.
func UserID(email string) string { return "usr-" + fingerprint(strings.ToLower(email))[:20] }

// Grant makes key an API key of an administrator of a workspace, both made if
// they do not exist. A program calls it at each start with a key that it keeps.
func (d *Directory) Grant(ctx context.Context, workspace, email, key string) error {
	if len(key) < 20 {
		return errs.E("identity.grant", errs.Invalid, "an API key must have at least 20 random characters", nil)
	}
	if _, err := d.CreateWorkspace(ctx, workspace, kernel.Meta{CreatedBy: email}); err != nil && !errs.Is(err, errs.Exist) {
		return err
	}
	a, err := d.Invite(ctx, workspace, email, RoleAdmin)
	if err != nil {
		return err
	}
	err = d.keep(ctx, key, Key{Name: "development", Account: a.Name, Holder: a.UID, Workspace: workspace})
	if errs.Is(err, errs.Exist) {
		return nil
	}
	return err
}

// CreateWorkspace makes a workspace. errs.Exist.
func (d *Directory) CreateWorkspace(ctx context.Context, name string, meta kernel.Meta) (*WorkspaceRecord, error) {
	w := &WorkspaceRecord{Workspace: everywhere, Name: name, Meta: meta}
	return w, d.workspaces.Create(ctx, w)
}

// GetWorkspace returns a workspace. errs.NotExist.
func (d *Directory) GetWorkspace(ctx context.Context, name string) (*WorkspaceRecord, error) {
	return d.workspaces.Get(ctx, everywhere, name)
}

// Workspaces lists the workspaces in which somebody has a role, by name.
func (d *Directory) Workspaces(ctx context.Context, who Principal) ([]*WorkspaceRecord, error) {
	names := []string{who.Workspace}
	if who.Kind != Workload && !who.Bound {
		a, err := d.accounts.Get(ctx, everywhere, who.ID)
		if err != nil {
			return nil, err
		}
		names = slices.Sorted(maps.Keys(a.Spec.Roles))
	}
	var list []*WorkspaceRecord
	for _, name := range names {
		w, err := d.GetWorkspace(ctx, name)
		if err != nil {
			return nil, err
		}
		list = append(list, w)
	}
	return list, nil
}

// UpdateWorkspace changes what is kept about a workspace.
func (d *Directory) UpdateWorkspace(ctx context.Context, name string, change func(*kernel.Meta)) (*WorkspaceRecord, error) {
	return d.workspaces.Update(ctx, everywhere, name, func(w *WorkspaceRecord) error {
		change(&w.Meta)
		return nil
	})
}

// Invite gives a person a role in a workspace; whoever is new gets an account.
func (d *Directory) Invite(ctx context.Context, workspace, email string, role Role) (*AccountRecord, error) {
	id := UserID(email)
	for {
		a, err := d.setRole(ctx, id, workspace, role)
		if !errs.Is(err, errs.NotExist) {
			return a, err
		}
		a = &AccountRecord{Workspace: everywhere, Name: id, Spec: Account{Kind: User, Name: email, Roles: map[string]Role{workspace: role}}}
		if err := d.accounts.Create(ctx, a); !errs.Is(err, errs.Exist) {
			return a, err
		}
	}
}

// Join gives an existing account a role in another workspace.
func (d *Directory) Join(ctx context.Context, id, workspace string, role Role) error {
	_, err := d.setRole(ctx, id, workspace, role)
	return err
}

func (d *Directory) setRole(ctx context.Context, id, workspace string, role Role) (*AccountRecord, error) {
	return d.accounts.Update(ctx, everywhere, id, func(a *AccountRecord) error {
		a.Spec.Roles[workspace] = role
		return nil
	})
}

// SetRole changes the role of a member of a workspace. errs.NotExist.
func (d *Directory) SetRole(ctx context.Context, id, workspace string, role Role) (*AccountRecord, error) {
	if _, err := d.Member(ctx, id, workspace); err != nil {
		return nil, err
	}
	defer d.known.forget()
	return d.setRole(ctx, id, workspace, role)
}

// Member returns an account that has a role in a workspace. errs.NotExist.
func (d *Directory) Member(ctx context.Context, id, workspace string) (*AccountRecord, error) {
	a, err := d.accounts.Get(ctx, everywhere, id)
	if errs.Is(err, errs.NotExist) || err == nil && a.Spec.Roles[workspace] == "" {
		return nil, errs.E("identity.member", errs.NotExist, "no member "+id+" in workspace "+workspace, nil)
	}
	return a, err
}

// Members lists the accounts of one kind that have a role in a workspace.
func (d *Directory) Members(ctx context.Context, workspace string, kind Kind) ([]*AccountRecord, error) {
	var list []*AccountRecord
	err := d.accounts.Each(ctx, everywhere, func(a *AccountRecord) error {
		if a.Spec.Kind == kind && a.Spec.Roles[workspace] != "" {
			list = append(list, a)
		}
		return nil
	})
	return list, err
}

// Leave takes an account out of a workspace. One that is in no other is removed,
// with its keys.
func (d *Directory) Leave(ctx context.Context, id, workspace string) (*AccountRecord, error) {
	if _, err := d.Member(ctx, id, workspace); err != nil {
		return nil, err
	}
	defer d.known.forget()
	a, err := d.accounts.Update(ctx, everywhere, id, func(a *AccountRecord) error {
		delete(a.Spec.Roles, workspace)
		return nil
	})
	if err != nil || len(a.Spec.Roles) > 0 {
		return a, err
	}
	if err := d.accounts.Remove(ctx, a); err != nil {
		return nil, err
	}
	list, err := d.Keys(ctx, a, "")
	for _, k := range list {
		if err == nil {
			err = d.keys.Remove(ctx, k)
		}
	}
	return a, err
}

// CreateClient makes a service account and returns the secret that its programs
// show for tokens: nobody can see it again.
func (d *Directory) CreateClient(ctx context.Context, workspace, name, description string) (a *AccountRecord, secret string, err error) {
	secret = newSecret("ads_")
	a = &AccountRecord{Workspace: everywhere, Name: "cli-" + kernel.NewUID(), Spec: Account{
		Kind: ServiceAccount, Name: name, Description: description, Secret: fingerprint(secret), Roles: map[string]Role{workspace: RoleMember},
	}}
	return a, secret, d.accounts.Create(ctx, a)
}

// Describe changes the name and description of a service account.
func (d *Directory) Describe(ctx context.Context, id, name, description string) (*AccountRecord, error) {
	return d.accounts.Update(ctx, everywhere, id, func(a *AccountRecord) error {
		if name != "" {
			a.Spec.Name = name
		}
		a.Spec.Description = description
		return nil
	})
}

// CreateKey makes an API key of an account for by, in by's workspace, and returns its
// text, which cannot be read again. The key is valid in other workspaces only if the
// account itself makes it. With a zero ttl it never expires.
func (d *Directory) CreateKey(ctx context.Context, a *AccountRecord, by Principal, name string, ttl time.Duration) (*KeyRecord, string, error) {
	text := newSecret("adk_")
	k := Key{Name: name, Account: a.Name, Holder: a.UID, Workspace: by.Workspace, Bound: by.Bound || by.ID != a.Name}
	if a.Spec.Kind == ServiceAccount {
		k.Salt = rand.Text()
		text = d.deriveKey(k.Salt)
	}
	if ttl > 0 {
		k.Expires = time.Now().Add(ttl).UTC()
	}
	if err := d.keep(ctx, text, k); err != nil {
		return nil, "", err
	}
	r, err := d.keys.Get(ctx, everywhere, fingerprint(text))
	return r, text, err
}

func (d *Directory) keep(ctx context.Context, text string, k Key) error {
	return d.keys.Create(ctx, &KeyRecord{Workspace: everywhere, Name: fingerprint(text), Spec: k})
}

// Keys lists the API keys of an account that were made in a workspace, "" for
// all.
func (d *Directory) Keys(ctx context.Context, a *AccountRecord, workspace string) ([]*KeyRecord, error) {
	var list []*KeyRecord
	err := d.keys.Each(ctx, everywhere, func(k *KeyRecord) error {
		if k.Spec.Holder == a.UID && (workspace == "" || workspace == k.Spec.Workspace) {
			list = append(list, k)
		}
		return nil
	})
	return list, err
}

// DeleteKey ends an API key of an account that was made in a workspace.
// errs.NotExist.
func (d *Directory) DeleteKey(ctx context.Context, a *AccountRecord, workspace, id string) error {
	k, err := d.keys.Get(ctx, everywhere, id)
	if err != nil && !errs.Is(err, errs.NotExist) {
		return err
	}
	if err != nil || k.Spec.Holder != a.UID || k.Spec.Workspace != workspace {
		return errs.E("identity.key", errs.NotExist, "API key not found", err)
	}
	defer d.known.forget()
	return d.keys.Remove(ctx, k)
}
