package identity

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"regexp"

	"github.com/golang-jwt/jwt/v5"

	"agentdrive/internal/errs"
)

var keyIDForm = regexp.MustCompile(`^[a-z2-7]{32}$`)

// IsKeyID reports whether text has the form of an API key's id.
func IsKeyID(text string) bool { return keyIDForm.MatchString(text) }

// deriveKey returns the text of the API key with a salt.
func (d *Directory) deriveKey(salt string) string {
	mac := hmac.New(sha256.New, d.signer.Seed())
	mac.Write([]byte("api key " + salt))
	return "adk_" + fingerprint(string(mac.Sum(nil)))[:26]
}

// SigningSecret returns the text of a service account's API key, which is needed to check an S3
// signature, and whose key it is. errs.Refused: there is no such key, or it cannot sign.
func (d *Directory) SigningSecret(ctx context.Context, id string) (string, Principal, error) {
	if !IsKeyID(id) {
		return "", Principal{}, refused(nil)
	}
	k, err := d.keys.Get(ctx, everywhere, id)
	if errs.Is(err, errs.NotExist) || err == nil && k.Spec.Salt == "" {
		err = refused(err)
	}
	if err != nil {
		return "", Principal{}, err
	}
	secret := d.deriveKey(k.Spec.Salt)
	who, err := d.identifyCached(ctx, secret, "")
	return secret, who, err
}

// Bucket is the drive for which a token is valid.
type Bucket struct {
	Name string
	UID  string // of its record, since names are reused
}

// BucketToken lets its bearer use one drive through S3 as who may, for AccessLife.
func (d *Directory) BucketToken(ctx context.Context, who Principal, b Bucket, issuer string) (string, error) {
	actor := &claims{Kind: who.Kind, Name: who.Name, Workspace: who.Workspace, Place: who.Place, Bound: true, Key: who.key}
	actor.Subject = who.ID
	if who.Kind != Workload {
		a, err := d.accounts.Get(ctx, everywhere, who.ID)
		if err != nil {
			return "", err
		}
		actor.Holder = a.UID
	}
	c := driveClaims(who.Workspace, b.Name)
	c.Holder, c.Actor = b.UID, actor
	return d.sign(c, issuer, AccessLife)
}

// IsBucketToken reports whether a credential claims to be from BucketToken. It checks nothing.
func IsBucketToken(token string) bool {
	var c claims
	_, _, err := jwt.NewParser().ParseUnverified(token, &c)
	return err == nil && c.Use == useDrive
}

// CheckBucketToken returns the arguments of BucketToken, as long as that principal is in the
// workspace and the API key that it used is valid. errs.Refused, errs.Access.
func (d *Directory) CheckBucketToken(ctx context.Context, token string) (Principal, Bucket, error) {
	c, err := d.verify(token, useDrive)
	if err != nil || c.Actor == nil {
		return Principal{}, Bucket{}, refused(err)
	}
	if c.Actor.Key != "" {
		if _, err := d.bearerOfKey(ctx, c.Actor.Key); err != nil {
			return Principal{}, Bucket{}, err
		}
	}
	b, err := d.bearerBy(ctx, c.Actor)
	if err != nil {
		return Principal{}, Bucket{}, err
	}
	who, err := b.principalIn("")
	return who, Bucket{c.Subject, c.Holder}, err
}
