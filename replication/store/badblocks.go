package store

import (
	"bytes"
	"slices"

	badger "github.com/dgraph-io/badger/v4"
	"github.com/dgraph-io/badger/v4/y"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/replication/internal/badgerhooks"
)

// checkRead follows each read. After a bad block, which may be another store's, it
// verifies this store, and fails from then on if that is damaged.
func (v *View) checkRead() error {
	s := v.s
	if s == nil || badgerhooks.BadBlocks() == s.cleared.Load() {
		return nil
	}
	s.clearMu.Lock()
	defer s.clearMu.Unlock()
	seen := badgerhooks.BadBlocks()
	if seen == s.cleared.Load() {
		return nil
	}
	s.mu.Lock()
	failed := s.failed
	s.mu.Unlock()
	if errs.Is(failed, errs.Corrupt) {
		return failed
	}
	if err := s.inspect((*View).scrub, unthrottled); err != nil {
		return err
	}
	s.cleared.Store(seen)
	return nil
}

// Strict returns a view that reports a key as absent only after it has verified the tables
// that could have it, including their indexes, which Badger trusts. That takes milliseconds for
// each table. It is for decisions that cannot be undone, and for one goroutine.
func (v *View) Strict() kv.View { return &strictView{View: v} }

type strictView struct {
	*View
	listed     bool
	unverified []badger.TableInfo
}

func (v *strictView) Get(key []byte) ([]byte, bool, error) {
	if !v.listed {
		v.unverified, v.listed = v.g.db.Tables(), true
	}
	val, ok, err := v.View.Get(key)
	if ok || err != nil {
		return val, ok, err
	}
	raw := userKey(key)
	v.unverified = slices.DeleteFunc(v.unverified, func(t badger.TableInfo) bool {
		if err != nil || bytes.Compare(raw, y.ParseKey(t.Left)) < 0 || bytes.Compare(raw, y.ParseKey(t.Right)) > 0 {
			return false
		}
		err = v.g.verifyLive(t.ID)
		return err == nil
	})
	return nil, false, v.noteDamage(err)
}
