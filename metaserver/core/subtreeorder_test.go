package core

import (
	"slices"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// A holder reports its locks as an unlock and then the locks. The subtree checks can end in any order.
func TestLockRequestsKeepTheirOrder(t *testing.T) {
	p := newSubtreeWorld(t)
	lock := meta.FileLock{Ino: p.own, Owner: 1, Kind: meta.LockExcl, End: meta.LockEOF}
	unlock := lock
	unlock.Kind = meta.Unlocked
	p.call(1, 1, &meta.GetAttr{Ino: p.own}) // with this lease, the leader keeps the locks
	p.hold = holdReads
	p.op(2, 1, &meta.SetLock{Lock: unlock})
	p.op(2, 2, &meta.SetLock{Lock: lock})
	slices.Reverse(p.queue)
	p.release()
	wantLock(t, p.call(1, 2, &meta.SetLock{Lock: lock}), errs.WouldBlock)
}

// logCreation has the subtree's session log a new file, and holds the proposal back.
func (p *subtreeWorld) logCreation() meta.Ino {
	ino := groupOf(p.world, 2)
	p.call(2, 1, wantWrite(p.alpha))
	p.hold = holdPropose
	p.frame(2, &meta.Log{First: 1, Records: []meta.LogRecord{record(logMake(p.alpha, "x", ino))}})
	return ino
}

func TestLockBehindTheLog(t *testing.T) {
	p := newSubtreeWorld(t)
	lock := meta.FileLock{Ino: p.logCreation(), Kind: meta.LockExcl, End: meta.LockEOF}
	p.frame(2, &meta.OpFrame{ID: 2, After: 1, Op: &meta.SetLock{Lock: lock}})
	p.release()
	wantLock(t, take[*meta.Reply](p.world, 2), 0)
}

// The check reads the state before the file's creation is applied, and its answer arrives afterwards.
func TestLogOvertakesSubtreeCheck(t *testing.T) {
	p := newSubtreeWorld(t)
	ino := p.logCreation()
	p.hold = func(Effect) bool { return true }
	p.frame(2, &meta.OpFrame{ID: 2, After: 1, Op: &meta.SetAttr{Ino: ino, Set: meta.SetMode, Mode: 0o600}})
	for i, ef := range p.queue {
		if check, ok := ef.(ReadTouched); ok {
			set, err := check.Touches(p.db.View())
			p.queue[i] = answered{Touched{Token: check.Token, Set: set, Err: err}}
		}
	}
	p.release()
	if r := take[*meta.Reply](p.world, 2); r.Outcome.Err != nil {
		t.Error(r.Outcome.Err)
	}
}
