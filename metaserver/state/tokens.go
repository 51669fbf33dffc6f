package state

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// Revoke refuses sessions with the tokens named from now on, as far as they were issued before. It
// ends none: whoever proposes it closes those that it matches (Bearers) when it is applied.
type Revoke struct {
	Drive  meta.DriveID
	Tokens meta.Tokens
	Until  int64 // Unix seconds: no such token lives longer; 0 = for ever
}

// Wire codes the fields in order.
func (x *Revoke) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.Fixed(x.Tokens.ID[:])
	meta.WireLabels(c, &x.Tokens.Labels)
	c.I64(&x.Until)
}

// Retoken puts a fresh token in the place of that which a session was opened with. The proposer has
// checked that it allows what the session does.
type Retoken struct {
	Session meta.SessionID
	Token   meta.TokenFacts
}

// Wire codes the fields in order.
func (x *Retoken) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Session)
	x.Token.Wire(c)
}

// revocation is the record of a Revoke.
type revocation struct {
	Tokens meta.Tokens
	At     int64 // Unix nanoseconds
	Until  int64 // Unix seconds, 0 = for ever
}

// Wire codes the fields in order.
func (x *revocation) Wire(c *wire.Coder) {
	c.Fixed(x.Tokens.ID[:])
	meta.WireLabels(c, &x.Tokens.Labels)
	c.I64(&x.At)
	c.I64(&x.Until)
}

// keyRevoked addresses revocations by what every token that they match has: its
// id, or one label.
func keyRevoked(d meta.DriveID, mark [16]byte) []byte {
	return append(key64(spaceRevoked, uint64(d)), mark[:]...)
}

// markOf stands for a label in keys.
func markOf(name, value string) [16]byte {
	h := sha256.New()
	fmt.Fprintf(h, "%d %s%s", len(name), name, value)
	return [16]byte(h.Sum(nil)[:16])
}

// forgetAtOnce bounds the outdated revocations that one Revoke removes.
const forgetAtOnce = 256

func (x *Revoke) apply(_ *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	if _, err := LoadDrive(tx, x.Drive); err != nil {
		return nil, err
	}
	mark := [16]byte(x.Tokens.ID)
	if x.Tokens.ID == (meta.TokenID{}) {
		if len(x.Tokens.Labels) == 0 {
			return nil, errs.E("token.revoke", errs.Invalid, "neither an id nor labels say which tokens to revoke", nil)
		}
		name := slices.Min(slices.Collect(maps.Keys(x.Tokens.Labels)))
		mark = markOf(name, x.Tokens.Labels[name])
	}
	// What is said again replaces what was said before.
	said := sha256.Sum256(wire.Marshal(nil, recordVersion, &revocation{Tokens: x.Tokens}))
	k := append(keyRevoked(x.Drive, mark), said[:8]...)
	store(tx, k, &revocation{Tokens: x.Tokens, At: st.Now, Until: x.Until})
	if x.Until != 0 && x.Until != UntilRetired {
		tx.Set(append(key64(spaceRevokedEnd, uint64(max(x.Until, 0))), k...), []byte{})
	}
	return nil, forgetRevocations(tx, st.Now/1e9)
}

// forgetRevocations removes revocations of tokens that have expired by now,
// Unix seconds.
func forgetRevocations(tx kv.Tx, now int64) error {
	var ends [][]byte
	err := tx.Scan(prefix(spaceRevokedEnd), key64(spaceRevokedEnd, uint64(max(now, 0))), func(k, _ []byte) bool {
		ends = append(ends, append([]byte(nil), k...))
		return len(ends) < forgetAtOnce
	})
	for _, k := range ends {
		if err != nil {
			break
		}
		tx.Delete(k)
		var r revocation
		var known bool
		k = k[len(key64(0, 0)):]
		if known, err = load(tx, k, &r); known && r.Until != 0 && r.Until < now { // else said again, for longer
			tx.Delete(k)
		}
	}
	return err
}

var errRevoked = errs.E("session.token", errs.Refused, "the token was revoked", nil).
	WithHint("ask whoever gave you the token for another one")

// checkRevoked refuses a token that was revoked after it was issued.
func checkRevoked(v kv.View, d meta.DriveID, t *meta.TokenFacts) error {
	if meta.IsSerial(t.Issued) {
		if next, err := NextSerial(v, d); err != nil || t.Issued < next {
			return cmp.Or[error](err, errRevoked)
		}
	}
	if err := checkRevokedAll(v, d, t); err != nil {
		return err
	}
	marks := [][16]byte{t.ID}
	for _, name := range slices.Sorted(maps.Keys(t.Labels)) {
		marks = append(marks, markOf(name, t.Labels[name]))
	}
	for _, mark := range marks {
		revoked := false
		err := scanRecords(v, keyRevoked(d, mark), func(r *revocation) bool {
			revoked = t.Issued <= r.At && r.Tokens.Match(t)
			return !revoked
		})
		if err != nil {
			return err
		}
		if revoked {
			return errRevoked
		}
	}
	return checkRetired(v, d, t)
}

func (x *Retoken) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	var s Session
	ok, err := load(tx, keySession(x.Session), &s)
	if err != nil {
		return nil, err
	}
	if !ok {
		return nil, expired(x.Session)
	}
	if err := checkRevoked(tx, s.Drive, &x.Token); err != nil {
		return nil, err
	}
	s.Token = x.Token
	store(tx, keySession(s.ID), &s)
	return nil, nil
}

// Bearers lists the sessions of a drive that were opened with one of the tokens
// named.
func Bearers(v kv.View, d meta.DriveID, tokens *meta.Tokens) ([]meta.SessionID, error) {
	if err := CheckResident(v, d); err != nil {
		return nil, err
	}
	return sessionsThat(v, func(s *Session) bool { return s.Drive == d && tokens.Match(&s.Token) })
}

// Outlived lists the sessions whose token has expired by now, Unix seconds.
func Outlived(v kv.View, now int64) ([]meta.SessionID, error) {
	return sessionsThat(v, func(s *Session) bool { return s.Token.Expires != 0 && s.Token.Expires <= now })
}

func sessionsThat(v kv.View, want func(*Session) bool) ([]meta.SessionID, error) {
	var list []meta.SessionID
	err := scanRecords(v, prefix(spaceSession), func(s *Session) bool {
		if want(s) {
			list = append(list, s.ID)
		}
		return true
	})
	return list, err
}

// FindSession reads an open session. errs.Expired: it has ended.
func FindSession(v kv.View, id meta.SessionID) (Session, error) {
	var s Session
	ok, err := load(v, keySession(id), &s)
	if err == nil && !ok {
		err = expired(id)
	}
	return s, err
}

// CheckRevoked refuses a revoked token outside of a session.
func CheckRevoked(v kv.View, d meta.DriveID, t *meta.TokenFacts) error { return checkRevoked(v, d, t) }
