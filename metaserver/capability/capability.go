// Package capability is the token that lets somebody mount a part of a drive.
//
// A token says what its bearer may do: which drive, which subtree of it, in which
// mode, and until when. The cluster signs it, so that servers need no list of
// tokens; labels and an id are in it, so that it can be revoked (see
// metaclient.Client.Revoke). It is a string that can stand in a file, an
// environment variable or a header:
//
//	adt1_ base64url( record | Ed25519 signature of the record, 64 bytes )
//
// The record begins with its version and holds the identity of the cluster that
// signed it: the bearer knows by it which servers to trust.
//
// This package is not a supported API.
package capability

import (
	"crypto/ed25519"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
)

// Claims are what a token says. Drive and Group are those of a meta.DriveInfo.
type Claims struct {
	ID      meta.TokenID // random; Sign fills a zero one
	Drive   meta.DriveID
	Group   uint32 // Raft group of the drive
	Path    string // subtree, absolute; "" or "/" is the whole drive
	Mode    meta.MountMode
	Issued  int64 // Unix nanoseconds; Sign fills a zero one
	Expires int64 // Unix seconds; 0 = never
	Labels  map[string]string
}

// Limits of the labels.
const (
	MaxLabels = 64
	MaxLabel  = 256 // bytes of a name or a value
)

const (
	prefix  = "adt1_"
	purpose = "capability"
	version = 1
)

// modes are the numbers of the modes in a token.
var modes = [...]uint8{meta.ReadOnly: 1, meta.ReadWrite: 2, meta.AppendOnly: 3}

// record is the signed part.
type record struct {
	issuer [ed25519.PublicKeySize]byte
	claims Claims
}

// Wire codes the fields in order and validates them.
func (x *record) Wire(c *wire.Coder) {
	c.Fixed(x.issuer[:])
	k := &x.claims
	c.Fixed(k.ID[:])
	wire.Uint(c, &k.Drive)
	c.U32(&k.Group)
	c.String(&k.Path)
	k.Mode.WireAs(c, modes[:])
	c.I64(&k.Issued)
	c.I64(&k.Expires)
	meta.WireLabels(c, &k.Labels)
	if c.Decoding() && c.Err() == nil {
		if err := k.check(); err != nil {
			c.Fail("%v", err)
		}
	}
}

func (k *Claims) check() error {
	switch {
	case k.Drive == 0:
		return errs.E("capability", errs.Invalid, "no drive", nil)
	case k.Mode > meta.ReadOnly:
		return errs.E("capability", errs.Invalid, k.Mode.String(), nil)
	case len(k.Path) > meta.MaxPath || !path.IsAbs(k.Path) || path.Clean(k.Path) != k.Path:
		return errs.E("capability", errs.Invalid, fmt.Sprintf("path %.80q is not an absolute, clean path", k.Path), nil)
	case len(k.Labels) > MaxLabels:
		return errs.E("capability", errs.Invalid, fmt.Sprintf("%d labels, the limit is %d", len(k.Labels), MaxLabels), nil)
	}
	for name, value := range k.Labels {
		if name == "" || len(name) > MaxLabel || len(value) > MaxLabel {
			return errs.E("capability", errs.Invalid, fmt.Sprintf("label %.80q: names and values have at most %d bytes", name, MaxLabel), nil)
		}
	}
	return nil
}

// Sign makes a token of claims. errs.Invalid when they say nothing sensible.
func Sign(key *trust.Key, k Claims) (string, error) {
	if k.Path == "" {
		k.Path = "/"
	}
	if k.ID == (meta.TokenID{}) {
		rand.Read(k.ID[:]) // does not fail
	}
	if k.Issued == 0 {
		k.Issued = time.Now().UnixNano()
	}
	if err := k.check(); err != nil {
		return "", err
	}
	b := wire.Marshal(nil, version, &record{issuer: [ed25519.PublicKeySize]byte(key.Public()), claims: k})
	return prefix + base64.RawURLEncoding.EncodeToString(append(b, key.Sign(purpose, b)...)), nil
}

// Parse reads a token and the identity of the cluster that signed it. The
// signature is checked against that identity: whether it is the right cluster
// is for the caller to say. errs.Refused when the token is not whole.
func Parse(token string) (Claims, ed25519.PublicKey, error) {
	bad := func(why string, err error) (Claims, ed25519.PublicKey, error) {
		return Claims{}, nil, errs.E("capability", errs.Refused, "not a token of Agent Drive: "+why, err).
			WithHint("use the token exactly as it was issued")
	}
	text, ok := strings.CutPrefix(strings.TrimSpace(token), prefix)
	if !ok {
		return bad("it does not begin with "+prefix, nil)
	}
	b, err := base64.RawURLEncoding.Strict().DecodeString(text)
	if err != nil || len(b) < ed25519.SignatureSize {
		return bad("damaged", err)
	}
	at := len(b) - ed25519.SignatureSize
	var r record
	if err := wire.Unmarshal(b[:at], version, &r); err != nil {
		return bad("damaged", err)
	}
	if !trust.Signed(r.issuer[:], purpose, b[:at], b[at:]) {
		return bad("the signature is wrong", nil)
	}
	return r.claims, slices.Clone(r.issuer[:]), nil
}

// Verify reads a token that the cluster with this identity signed and that is
// good at now. errs.Refused otherwise.
func Verify(issuer ed25519.PublicKey, token string, now time.Time) (Claims, error) {
	k, by, err := Parse(token)
	if err != nil {
		return k, err
	}
	if !by.Equal(issuer) {
		return Claims{}, errs.E("capability", errs.Refused, "the token was signed by another cluster", nil).
			WithHint("check --servers: the token belongs to another cluster")
	}
	if k.Expired(now) {
		return Claims{}, errs.E("capability", errs.Refused, "the token expired at "+time.Unix(k.Expires, 0).UTC().Format(time.RFC3339), nil).
			WithHint("ask the token's issuer for a new one")
	}
	return k, nil
}

// Expired reports whether the claims are over at now.
func (k *Claims) Expired(now time.Time) bool { return k.Expires != 0 && now.Unix() >= k.Expires }

// Covers reports whether the claims reach dir, an absolute, clean path.
func (k *Claims) Covers(dir string) bool {
	return k.Path == "/" || dir == k.Path || strings.HasPrefix(dir, k.Path+"/")
}
