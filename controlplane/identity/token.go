package identity

import (
	"context"
	"crypto/ed25519"
	"crypto/subtle"
	"encoding/base64"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
)

// Lifetimes of tokens.
const (
	AccessLife  = 2 * time.Hour
	RefreshLife = 30 * 24 * time.Hour
)

// Uses of tokens: one for access gets no other by itself, one for refreshing
// opens nothing.
const (
	useAccess  = "access"
	useRefresh = "refresh"
	useDrive   = "drive"
)

// claims are what a token says besides the registered claims; the subject is an
// account or a workload.
type claims struct {
	jwt.RegisteredClaims
	Use       string            `json:"use"`
	Kind      Kind              `json:"kind"`
	Name      string            `json:"name"`
	Workspace string            `json:"workspace"`
	Holder    string            `json:"holder,omitempty"` // UID of the account or drive
	Bound     bool              `json:"bound,omitempty"`  // good in the workspace only
	Place     string            `json:"place,omitempty"`  // of a workload
	Labels    map[string]string `json:"labels,omitempty"` // of a workload
	Actor     *claims           `json:"act,omitempty"`    // who asked for a drive's token
	Key       string            `json:"key,omitempty"`    // the id of the API key with which an actor asked
}

// Tokens are what an account gets for its secret.
type Tokens struct{ Access, Refresh string }

// refused says that a credential is not good, never why: whoever guesses must
// not learn.
func refused(err error) error {
	return errs.E("identity.token", errs.Refused, "invalid or expired credentials", err)
}

func (d *Directory) sign(c claims, issuer string, ttl time.Duration) (string, error) {
	now := time.Now()
	c.Issuer, c.ID = issuer, kernel.NewUID()
	c.IssuedAt, c.ExpiresAt = jwt.NewNumericDate(now), jwt.NewNumericDate(now.Add(ttl))
	t := jwt.NewWithClaims(jwt.SigningMethodEdDSA, c)
	t.Header["kid"] = d.keyID
	text, err := t.SignedString(d.signer)
	if err != nil {
		return "", errs.E("identity.sign", errs.Other, "", err)
	}
	return text, nil
}

// verify reads a token that was signed here for a use and has not expired.
func (d *Directory) verify(text, use string) (*claims, error) {
	c := new(claims)
	_, err := jwt.ParseWithClaims(text, c, func(*jwt.Token) (any, error) { return d.signer.Public(), nil },
		jwt.WithValidMethods([]string{jwt.SigningMethodEdDSA.Alg()}), jwt.WithExpirationRequired())
	if err != nil || c.Use != use {
		return nil, refused(err)
	}
	return c, nil
}

// Login gives tokens for the secret of a service account, or for that of a
// workload (see WorkloadToken). errs.Refused.
func (d *Directory) Login(ctx context.Context, issuer, id, secret string) (Tokens, error) {
	if c, err := d.verify(secret, useAccess); err == nil && c.Kind == Workload && c.Subject == id {
		return d.renew(ctx, c, issuer)
	}
	a, err := d.accounts.Get(ctx, everywhere, id)
	if err != nil && !errs.Is(err, errs.NotExist) {
		return Tokens{}, err
	}
	if err != nil || a.Spec.Secret == "" || subtle.ConstantTimeCompare([]byte(a.Spec.Secret), []byte(fingerprint(secret))) != 1 {
		return Tokens{}, refused(err)
	}
	return d.issue(bearer{account: a, workspace: home(a)}, issuer)
}

// home is the workspace of an account that names none.
func home(a *AccountRecord) (workspace string) {
	for w := range a.Spec.Roles {
		if workspace == "" || w < workspace {
			workspace = w
		}
	}
	return workspace
}

func (d *Directory) issue(b bearer, issuer string) (t Tokens, err error) {
	c := claims{Workspace: b.workspace, Bound: b.bound}
	if a := b.account; a != nil {
		c.Subject, c.Kind, c.Name, c.Holder = a.Name, a.Spec.Kind, a.Spec.Name, a.UID
	} else {
		w := b.workload
		c.Subject, c.Kind, c.Name, c.Place, c.Labels = w.ID, w.Kind, w.Name, w.Place, w.Labels
	}
	c.Use = useAccess
	if t.Access, err = d.sign(c, issuer, AccessLife); err != nil {
		return t, err
	}
	c.Use = useRefresh
	t.Refresh, err = d.sign(c, issuer, RefreshLife)
	return t, err
}

// Refresh gives new tokens for a refresh token. errs.Refused.
func (d *Directory) Refresh(ctx context.Context, issuer, token string) (Tokens, error) {
	c, err := d.verify(token, useRefresh)
	if err != nil {
		return Tokens{}, err
	}
	return d.renew(ctx, c, issuer)
}

// renew gives new tokens to who has one with these claims, if he exists still.
func (d *Directory) renew(ctx context.Context, c *claims, issuer string) (Tokens, error) {
	b, err := d.bearerBy(ctx, c)
	if err != nil {
		return Tokens{}, err
	}
	return d.issue(b, issuer)
}

// accountOf returns the account that a credential was issued to, if it still exists.
func (d *Directory) accountOf(ctx context.Context, id, uid string) (*AccountRecord, error) {
	a, err := d.accounts.Get(ctx, everywhere, id)
	if errs.Is(err, errs.NotExist) || err == nil && a.UID != uid {
		return nil, refused(err)
	}
	return a, err
}

// WorkloadToken gives a workload an identity, which is valid until ttl has passed or
// Workloads no longer finds the workload. The token also serves as the secret of an
// OAuth client, with ID as its name.
func (d *Directory) WorkloadToken(w WorkloadIdentity, issuer string, ttl time.Duration) (string, error) {
	return d.sign(claims{
		RegisteredClaims: jwt.RegisteredClaims{Subject: w.ID}, Use: useAccess, Bound: true,
		Kind: Workload, Name: w.Name, Workspace: w.Workspace, Place: w.Place, Labels: w.Labels,
	}, issuer, ttl)
}

// DriveToken names one drive, for whoever checks it with PublicKeys. It opens
// nothing here.
func (d *Directory) DriveToken(workspace, drive, issuer string, ttl time.Duration) (string, error) {
	return d.sign(driveClaims(workspace, drive), issuer, ttl)
}

func driveClaims(workspace, drive string) claims {
	return claims{
		RegisteredClaims: jwt.RegisteredClaims{Subject: drive}, Use: useDrive, Kind: Workload, Name: drive, Workspace: workspace, Bound: true,
	}
}

// PublicKey is a key that checks tokens, as a JSON Web Key.
type PublicKey struct {
	Type      string `json:"kty"`
	Curve     string `json:"crv"`
	X         string `json:"x"`
	ID        string `json:"kid"`
	Use       string `json:"use"`
	Algorithm string `json:"alg"`
}

// PublicKeys are the keys that check tokens.
func (d *Directory) PublicKeys() []PublicKey {
	x := base64.RawURLEncoding.EncodeToString(d.signer.Public().(ed25519.PublicKey))
	return []PublicKey{{Type: "OKP", Curve: "Ed25519", X: x, ID: d.keyID, Use: "sig", Algorithm: "EdDSA"}}
}
