package trust

import (
	"crypto/ed25519"
	"slices"
)

// A key is rotated in one of two ways. A Successor ends the old key and all that it admitted at
// once, in a stopped cluster. A staged rotation passes through the stages below in a running one.
// Processes that are one stage apart understand each other.

// Stage is how far a staged rotation has come.
type Stage int

// The stages.
const (
	Settled    Stage = iota // one secret
	Introduced              // the old secret signs, and the new one is accepted too
	Switched                // the new secret signs, and the old one is accepted too
)

// Stage returns the stage of the key.
func (k *Key) Stage() Stage {
	switch r := k.current(); {
	case r.next != nil:
		return Introduced
	case r.previous != nil:
		return Switched
	}
	return Settled
}

// NextStage returns the key one stage further.
func (k *Key) NextStage() *Key {
	r := *k.current()
	switch {
	case r.previous != nil:
		r.previous = nil
	case r.next == nil:
		r.next = newSecret()
	default:
		r.endorsements = append(slices.Clip(r.endorsements), r.active.endorse(r.next.public()))
		r.lasting = r.lastingCodes()
		r.previous, r.active, r.next = r.active, r.next, nil
	}
	return keyOf(&r)
}

func (r *ring) lastingCodes() []byte {
	if r.lasting != nil {
		return r.lasting
	}
	return r.active.codes
}

// held returns the secrets, the older first.
func (r *ring) held() []*secret {
	return slices.DeleteFunc([]*secret{r.previous, r.active, r.next}, func(s *secret) bool { return s == nil })
}

func (r *ring) holds(identity ed25519.PublicKey) bool {
	return slices.ContainsFunc(r.held(), func(s *secret) bool { return s.public().Equal(identity) })
}

func (r *ring) follows(identity ed25519.PublicKey) bool {
	return slices.ContainsFunc(r.endorsements, func(e Endorsement) bool { return e.Signer().Equal(identity) })
}

// Held returns a key for each secret that is accepted, the older first.
func (k *Key) Held() (keys []*Key) {
	for _, s := range k.current().held() {
		keys = append(keys, keyOf(&ring{active: s}))
	}
	return keys
}

// Identities returns those of the secrets that are accepted, the one that signs first.
func (k *Key) Identities() []ed25519.PublicKey {
	r := k.current()
	list := []ed25519.PublicKey{r.active.public()}
	for _, s := range r.held() {
		if s != r.active {
			list = append(list, s.public())
		}
	}
	return list
}

// Holds reports whether the secret of an identity is accepted.
func (k *Key) Holds(identity ed25519.PublicKey) bool { return k.current().holds(identity) }

// Follows reports whether the key comes from an identity by staged rotations.
func (k *Key) Follows(identity ed25519.PublicKey) bool { return k.current().follows(identity) }

// Origin returns the identity from which the key comes by staged rotations, which is its own if
// there were none.
func (k *Key) Origin() ed25519.PublicKey {
	r := k.current()
	if len(r.endorsements) > 0 {
		return r.endorsements[0].Signer()
	}
	return r.active.public()
}

// Staged reports whether the key comes from any other by a staged rotation.
func (k *Key) Staged() bool { return k.current().lasting != nil }

// Changed returns a function that reports whether the key has changed since this call.
func (k *Key) Changed() func() bool {
	r := k.current()
	return func() bool { return k.current() != r }
}

// Successor makes a new key for the same cluster. It holds no earlier secret.
func (k *Key) Successor() *Key {
	r := k.current()
	replaced := slices.Concat(r.replaced, k.Identities())
	for _, e := range r.endorsements {
		replaced = append(replaced, e.Signer())
	}
	return keyOf(&ring{active: newSecret(), replaced: replaced, storage: k.StorageKey()})
}

// Rotated reports whether the key, or one that it follows, is a Successor.
func (k *Key) Rotated() bool { return len(k.current().replaced) > 0 }

// Replaces reports whether the key comes after old, by rotations of either kind.
func (k *Key) Replaces(old *Key) bool {
	return k.Follows(old.Public()) || slices.ContainsFunc(k.current().replaced, func(p ed25519.PublicKey) bool { return p.Equal(old.Public()) })
}

// StorageKey encrypts stored secrets. Rotations keep it, so they stay readable.
func (k *Key) StorageKey() []byte {
	if r := k.current(); r.storage != nil {
		return r.storage
	}
	return k.LastingCode("workload variables", nil)
}
