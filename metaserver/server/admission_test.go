package server

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func TestUndecodableItemIsNotCommitted(t *testing.T) {
	w := newWorld(t)
	se := w.open(w.drive("d"))
	_, err := w.srv.hosts[1].submit(w.ctx, &state.RaiseVersion{Version: meta.MaxClusterVersion + 1})
	if !errs.Is(err, errs.Refused) {
		t.Fatal(err)
	}
	se.file("still works")
}

func TestNewerEntryStopsTheGroup(t *testing.T) {
	w := newWorld(t)
	w.srv.hosts[1].group.Propose([]byte{200, 1, 2})
	select {
	case <-w.srv.Failed():
	case <-w.ctx.Done():
	}
	if err := w.srv.Err(); !errs.Is(err, errs.Version) || errs.HintOf(err) == "" {
		t.Fatal(err)
	}
}

func TestLowSpaceRefusesOnlyNewData(t *testing.T) {
	w := newWorld(t)
	se := w.open(w.drive("d"))
	se.file("f")
	w.srv.reserve.SetNeed("test", 1<<60)
	defer w.srv.reserve.SetNeed("test", 0)
	if err := w.srv.reserve.Refresh(); err != nil {
		t.Fatal(err)
	}
	id, create := se.welcome.Session, &meta.Make{Parent: meta.RootIno, Name: "f", Mode: meta.ModeRegular}
	cmd, refused := w.srv.hosts[1].encodeAdmitted(state.Entry{Items: []state.Item{
		{Session: id, ID: se.lastOp, Op: create}, // a retry
		{Session: id, ID: se.lastOp + 1, Op: create},
		{Session: id, ID: se.lastOp + 2, Op: &meta.Unlink{Parent: meta.RootIno, Name: "f"}},
		{Session: id, First: 1, Records: []meta.LogRecord{{Op: create}}},
	}})
	e, err := state.DecodeEntry(cmd)
	if err != nil || len(refused) != 1 || !errs.Is(refused[1], errs.NoSpace) || e.Items[1].Op != nil {
		t.Fatalf("refused %v, entry %+v, %v", refused, e, err)
	}
}
