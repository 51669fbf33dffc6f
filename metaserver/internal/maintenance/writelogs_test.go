package maintenance

import (
	"encoding/binary"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/replication/writelog"
)

// logged is a world whose session has ended with an open write log on servers 1 and 2. Each
// of its two records appends a byte to a file.
type logged struct {
	*world
	log  state.WriteLog
	logs *WriteLogs
}

func newLogged(t *testing.T) *logged {
	w := newLogging(t)
	w.submit(&state.CloseSession{Session: w.session.ID})
	return w
}

// newLogging is newLogged before the end of the session.
func newLogging(t *testing.T) *logged {
	w := &logged{world: newWorld(t, 3)}
	w.log, w.logs = state.NewWriteLog(w.session), NewWriteLogs(w.Env)
	w.log.Ino, w.log.Folded, w.log.Members = w.create(), chunk.LogPosition(0).NextLog(), []chunk.ServerID{1, 2}
	w.store(ownerOf(w.session), w.record(0), writelog.EmptyRecord(), 1, 2)
	for off := range uint64(2) {
		const kindWrite = 1
		record := binary.BigEndian.AppendUint64(append(writelog.EmptyRecord(), kindWrite), off)
		w.store(ownerOf(w.session), w.record(off+1), append(binary.BigEndian.AppendUint64(record, 1), 'x'), 1, 2)
	}
	w.submit(&w.log)
	return w
}

func (w *logged) record(n uint64) chunk.BlockID {
	return w.log.ID.Block(w.log.Folded + chunk.LogPosition(n))
}

func (w *logged) wantFile(size uint64, logOpen bool) {
	w.t.Helper()
	attr := read(w.world, func(v kv.View) (meta.Result, error) { return state.Read(v, 1, &meta.GetAttr{Ino: w.log.Ino}) })
	log := read(w.world, func(v kv.View) (state.WriteLogState, error) { return state.OpenWriteLog(v, 1) })
	if got := attr.(*meta.AttrResult).Attr.Size; got != size || log.IsOpen() != logOpen {
		w.t.Fatalf("the file has %d bytes, and its log is open: %v; want %d, %v (%v)", got, log.IsOpen(), size, logOpen, w.logs.Failure(w.session.ID))
	}
}

func TestOneGoodMemberRecoversALog(t *testing.T) {
	for name, spoil := range map[string]func(*logged){
		"away":        func(w *logged) { w.stores[1].fail(errAway) },
		"away midway": func(w *logged) { w.stores[1].fail(errAway, "Read") },
		"damaged":     func(w *logged) { w.stores[1].Rot(w.record(2), 0) },
		"emptied":     func(w *logged) { w.lose(w.record(0), 1); w.lose(w.record(1), 1); w.lose(w.record(2), 1) },
	} {
		t.Run(name, func(t *testing.T) {
			w := newLogged(t)
			spoil(w)
			w.must(w.logs.Pass(w.ctx))
			w.wantFile(2, false)
		})
	}
}

func TestFailedRecoveryKeepsTheLog(t *testing.T) {
	w := newLogged(t)
	w.stores[1].fail(errAway)
	w.stores[2].fail(errAway, "Read")
	w.must(w.logs.Pass(w.ctx))
	w.wantKind(w.logs.Failure(w.session.ID), errs.Unavailable)
	w.wantFile(0, true)

	w.stores[1].fail(nil)
	w.must(w.delete()) // the sweep of the session waits
	w.wantOn(w.record(2), 1, 2)
	w.group.before = func(op state.Internal) error {
		if op.(*state.ReplayWriteLog).Op == nil {
			return errDeposed
		}
		return nil
	}
	w.must(w.logs.Pass(w.ctx))
	w.wantFile(2, true)

	w.group.before = nil
	w.must(w.logs.Pass(w.ctx))
	w.must(w.logs.Failure(w.session.ID))
	w.wantFile(2, false)
	w.must(w.delete())
	w.wantOn(w.record(2))
}

func TestSalvageNeedsForceWhileAMemberIsAway(t *testing.T) {
	damaged := errs.E("", errs.Corrupt, "damaged", nil)
	for name, c := range map[string]struct {
		spoil func(*logged)
		saved uint64
	}{
		"damaged record": {func(w *logged) { w.stores[2].Rot(w.record(2), 0) }, 1},
		"damaged server": {func(w *logged) { w.stores[2].fail(damaged, "List") }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			w := newLogged(t)
			w.stores[1].fail(errAway)
			c.spoil(w)
			w.wantKind(w.worker().SalvageLog(w.ctx, &w.log, false), errs.Refused)
			w.wantFile(0, true)
			w.must(w.worker().SalvageLog(w.ctx, &w.log, true))
			w.wantFile(c.saved, false)
		})
	}
}

func TestFailedTrimIsRepeated(t *testing.T) {
	w := newLogging(t)
	folded := w.log
	folded.Folded += 2
	w.submit(&folded)
	w.stores[1].fail(errDisk, "Delete")
	w.wantKind(w.logs.Pass(w.ctx), errs.IO)
	w.wantOn(w.record(1), 1)
	w.stores[1].fail(nil)
	w.must(w.logs.Pass(w.ctx))
	w.wantOn(w.record(1))
	w.wantOn(w.record(2), 1, 2) // shows that they have not lost the log
}

func TestLogStartsOnlyWithAQuorum(t *testing.T) {
	w := newWorld(t, 3)
	log := state.NewWriteLog(w.session)
	log.Folded = log.Folded.NextLog()
	w.stores[1].fail(errAway)
	w.stores[2].fail(errDisk, "Put")
	_, err := w.worker().StartLog(w.ctx, log)
	w.wantKind(err, errs.Unavailable)
}
