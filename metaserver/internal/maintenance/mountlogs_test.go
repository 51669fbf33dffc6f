package maintenance

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/replication/writelog"
)

// mountLogs is a world with mounts that have write logs.
type mountLogs struct {
	*world
	logs     *WriteLogs
	replayed []uint64 // the first record of each batch
}

func newMountLogs(t *testing.T) *mountLogs {
	w := &mountLogs{world: newWorld(t, 3)}
	w.logs, w.SessionTTL = NewWriteLogs(w.Env), 15*time.Second
	w.ReplayLog = func(_ context.Context, _ meta.SessionID, log *meta.Log) error {
		w.replayed = append(w.replayed, log.First)
		return nil
	}
	return w
}

// openLog opens a session with a log on servers 1 and 2.
func (w *mountLogs) openLog() *state.WriteLog {
	log := state.NewWriteLog(w.open())
	log.Folded, log.Members = log.Folded.NextLog(), []chunk.ServerID{1, 2}
	w.store(log.Owner(1), log.ID.Block(log.Folded), writelog.EmptyRecord(), 1, 2)
	w.submit(&log)
	return &log
}

// appendAt stores a frame whose first record has the number of its position.
func (w *mountLogs) appendAt(log *state.WriteLog, p chunk.LogPosition, servers ...chunk.ServerID) {
	frame := meta.EncodeFrame(nil, &meta.Log{First: uint64(p.Record())})
	writer := writelog.Writer{Limits: writelog.DefaultLimits}
	writer.BeginOpen()
	writer.EndOpen(servers, true)
	writer.Add(writelog.Change{Len: uint64(len(frame)), Data: frame})
	record, _ := writer.BeginAppend()
	w.store(log.Owner(1), log.ID.Block(p), record.Record, servers...)
}

func (w *mountLogs) wantEnded(log *state.WriteLog, want bool) {
	w.t.Helper()
	w.must(w.logs.Pass(w.ctx))
	err := w.Read(func(v kv.View) error { _, err := state.FindSession(v, log.Session); return err })
	if ended := errs.Is(err, errs.Expired); ended != want {
		w.t.Fatalf("the session has ended: %v, want %v (%v)", ended, want, w.logs.Failure(log.Session))
	}
}

// A pass can outlast a term, in which the next leader deletes what a mount has folded.
func TestMountLogIsRecoveredFromItsLatestFold(t *testing.T) {
	w := newMountLogs(t)
	log := w.openLog()
	listed := state.WriteLogState{WriteLog: *log}
	w.must(w.logs.Pass(w.ctx))
	w.lose(log.ID.Block(log.Folded), 1, 2)
	log.Folded++
	w.appendAt(log, log.Folded, 1, 2)
	w.appendAt(log, log.Folded+1, 1, 2)
	w.submit(log)
	w.must(w.logs.recoverOne(w.ctx, listed))
	w.wantEnded(log, true)
	if !slices.Equal(w.replayed, []uint64{2}) {
		t.Fatalf("replayed %v, want record 2", w.replayed)
	}
}

func TestMountLogWaitsForAMemberThatMayHaveARecord(t *testing.T) {
	w := newMountLogs(t)
	log := w.openLog()
	w.appendAt(log, log.Folded+1, 1, 2)
	w.stores[1].fail(errAway)
	w.stores[2].fail(errs.E("", errs.NotExist, "gone since it was listed", nil), "Read")
	w.logs.RecoverMount(log.Session, 1)
	w.wantEnded(log, false)
	w.stores[1].fail(nil)
	w.wantEnded(log, true)
	if !slices.Equal(w.replayed, []uint64{1}) {
		t.Fatalf("replayed %v, want record 1", w.replayed)
	}
}

// A modified client leaves its log on one member, and stores a block of another session behind it.
func TestForeignBlockDoesNotKeepASession(t *testing.T) {
	w := newMountLogs(t)
	log := w.openLog()
	log.Folded++
	w.appendAt(log, log.Folded, 1)
	w.submit(log)
	w.store(ownerOf(w.session), log.ID.Block(log.Folded+1), []byte("x"), 1)
	w.logs.RecoverMount(log.Session, 1)
	w.wantEnded(log, true)
	if losses := w.logs.Losses(); len(losses) != 1 || !strings.Contains(losses[0], fmt.Sprintf("(session %d)", log.Session)) {
		t.Errorf("the loss is not named: %q", losses)
	}
}

// Each replay here ends only when all have begun.
func TestLogsAreRecoveredSideBySide(t *testing.T) {
	w := newMountLogs(t)
	logs := []*state.WriteLog{w.openLog(), w.openLog(), w.openLog()}
	var begun sync.WaitGroup
	begun.Add(len(logs))
	w.ReplayLog = func(context.Context, meta.SessionID, *meta.Log) error {
		begun.Done()
		begun.Wait()
		return nil
	}
	for _, log := range logs {
		w.appendAt(log, log.Folded+1, 1, 2)
		w.logs.RecoverMount(log.Session, 1)
	}
	for _, log := range logs {
		w.wantEnded(log, true)
	}
	if losses := w.logs.Losses(); len(losses) > 0 {
		t.Errorf("lost: %q", losses)
	}
}

// Otherwise a modified client could keep a chunk server from being removed.
func TestMountThatKeepsAMisplacedLogIsEnded(t *testing.T) {
	w := newMountLogs(t)
	stubborn, correct, placed := w.openLog(), w.openLog(), w.openLog()
	for _, log := range []*state.WriteLog{stubborn, correct} {
		log.Folded, log.Members = log.Folded.NextLog(), []chunk.ServerID{1, 9}
		w.submit(log)
	}
	var ending []meta.SessionID
	w.group.before = func(op state.Internal) error {
		if end, ok := op.(*state.CloseSession); ok {
			ending = append(ending, end.Session)
		}
		return nil
	}
	w.wantEnded(placed, false)
	w.clock.Advance(w.SessionTTL)
	w.wantEnded(placed, false)
	correct.Folded, correct.Members = correct.Folded.NextLog(), placed.Members
	w.submit(correct)
	w.clock.Advance(w.SessionTTL)
	w.wantEnded(placed, false)
	if !slices.Equal(ending, []meta.SessionID{stubborn.Session}) {
		t.Fatalf("the sessions %v are ended, want %d", ending, stubborn.Session)
	}
}

func TestBackupAsksAMountUntilItHasClosedItsLog(t *testing.T) {
	w := newMountLogs(t)
	log := w.openLog()
	w.must(w.Read(w.logs.AskMountsToClose))
	log.Folded++
	if !w.logs.IsAskedToClose(log) {
		t.Error("a fold has ended the request")
	}
	log.Folded = log.Folded.NextLog()
	if w.logs.IsAskedToClose(log) {
		t.Error("the request also covers the next log")
	}
}
