package tree

import (
	"slices"

	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
)

// Credit is an amount that is reserved for a session in each directory quota that it can reach.
// Its records are not versioned, since a fork has other sessions.
type Credit struct {
	Amount meta.Room
	Quotas []meta.Ino
}

// Wire codes the fields in order.
func (x *Credit) Wire(c *wire.Coder) {
	x.Amount.Wire(c)
	wire.List(c, &x.Quotas, wire.Uint[meta.Ino])
}

// maxHeld bounds what a session reports, so that sums do not wrap.
const maxHeld = 1 << 40

func (s Space) creditKey(id meta.SessionID) []byte {
	return key(prefixReserved, uint64(s.Layer), 0, uint64(id))
}
func (s Space) reservedKey(dir meta.Ino) []byte {
	return key(prefixReserved, uint64(s.Layer), 1, uint64(dir))
}

// reserved returns the sum of the credit in a quota.
func (f *quotaFinder) reserved(dir meta.Ino) (sum meta.Room) {
	_, err := get(f.v, f.reservedKey(dir), &sum)
	f.fail(err)
	return sum
}

// CreditRequest reports and extends a session's credit.
type CreditRequest struct {
	Session   meta.SessionID
	Held      meta.Room // what it may still add
	Want, Min meta.Room // it gets up to Want, and nothing rather than less than Min
}

// ReserveCredit replaces the reservation of a session that is mounted at root. It returns the
// new credit, which is at most half of what is free in any quota.
func (s Space) ReserveCredit(tx kv.Tx, root meta.Ino, r CreditRequest) (Credit, error) {
	f := s.quotaFinder(s.view(tx))
	held := least(r.Held, meta.Room{Bytes: maxHeld, Files: maxHeld})
	granted := Credit{r.Want, slices.Concat(f.at(root), f.below(root))}
	changes := f.withoutCredit(r.Session)
	changes.add(granted.Quotas, held)
	for _, dir := range granted.Quotas {
		free := f.record(dir).free(plus(f.reserved(dir), changes[dir]))
		granted.Amount = least(granted.Amount, meta.Room{Bytes: free.Bytes / 2, Files: free.Files / 2})
	}
	if granted.Amount.Bytes < r.Min.Bytes {
		granted.Amount.Bytes = 0
	}
	if granted.Amount.Files < r.Min.Files {
		granted.Amount.Files = 0
	}
	changes.add(granted.Quotas, granted.Amount)
	return granted, f.storeCredit(tx, r.Session, Credit{plus(held, granted.Amount), granted.Quotas}, changes)
}

// ReleaseCredit ends the reservation of a session.
func (s Space) ReleaseCredit(tx kv.Tx, session meta.SessionID) error {
	f := s.quotaFinder(tx)
	return f.storeCredit(tx, session, Credit{}, f.withoutCredit(session))
}

// withoutCredit returns the changes that end a session's reservation.
func (f *quotaFinder) withoutCredit(session meta.SessionID) quotaSums {
	var old Credit
	_, err := get(f.v, f.creditKey(session), &old)
	f.fail(err)
	changes := quotaSums{}
	changes.subtract(old.Quotas, old.Amount)
	return changes
}

func (f *quotaFinder) storeCredit(tx kv.Tx, session meta.SessionID, c Credit, changes quotaSums) error {
	if f.err != nil || len(changes) == 0 {
		return f.err
	}
	put := func(k []byte, m wire.Message, empty bool) {
		if empty {
			tx.Delete(k)
		} else {
			tx.Set(k, encode(m))
		}
	}
	for _, dir := range changes.dirs() {
		if changes[dir] != (meta.Room{}) {
			sum := plus(f.reserved(dir), changes[dir])
			put(f.reservedKey(dir), &sum, sum == meta.Room{})
		}
	}
	put(f.creditKey(session), &c, c.Amount == meta.Room{} || len(c.Quotas) == 0)
	return f.err
}
