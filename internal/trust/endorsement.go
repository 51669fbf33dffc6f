package trust

import (
	"crypto/ed25519"
	"slices"
)

const purposeEndorsement = "endorsement"

// Endorsement is an identity, a public key that may speak for it, and the identity's signature of
// that. It lets a peer that knows only an earlier identity recognize a rotated cluster.
type Endorsement [2*ed25519.PublicKeySize + ed25519.SignatureSize]byte

func (s *secret) endorse(subject ed25519.PublicKey) Endorsement {
	return Endorsement(slices.Concat([]byte(s.public()), subject, ed25519.Sign(s.identity, signed(purposeEndorsement, subject))))
}

// Signer returns the identity that claims to have made the endorsement.
func (e Endorsement) Signer() ed25519.PublicKey { return e[:ed25519.PublicKeySize] }

// Subject returns the endorsed key.
func (e Endorsement) Subject() ed25519.PublicKey {
	return e[ed25519.PublicKeySize : 2*ed25519.PublicKeySize]
}

// Valid reports whether the signature is right.
func (e Endorsement) Valid() bool {
	return Signed(e.Signer(), purposeEndorsement, e.Subject(), e[2*ed25519.PublicKeySize:])
}

// Endorse returns the endorsements that lead from each earlier and each held identity to
// subject. Those of subject come last, in the order of Identities.
func (k *Key) Endorse(subject ed25519.PublicKey) []Endorsement {
	r := k.current()
	list := append(slices.Clip(r.endorsements), r.active.endorse(subject))
	for _, s := range r.held() {
		if s != r.active {
			list = append(list, s.endorse(subject))
		}
	}
	return list
}

// Endorsed reports whether a list from Endorse leads from one of the trusted identities to subject.
func Endorsed(trusted []ed25519.PublicKey, list []Endorsement, subject ed25519.PublicKey) bool {
	trusted = slices.Clip(trusted)
	for _, e := range list {
		if !slices.ContainsFunc(trusted, func(p ed25519.PublicKey) bool { return p.Equal(e.Signer()) }) || !e.Valid() {
			continue
		}
		if e.Subject().Equal(subject) {
			return true
		}
		trusted = append(trusted, e.Subject())
	}
	return false
}
