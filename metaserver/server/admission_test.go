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
	_, err := w.srv.replicas.get(1).submit(w.ctx, &state.RaiseVersion{Version: meta.MaxClusterVersion + 1})
	if !errs.Is(err, errs.Refused) {
		t.Fatal(err)
	}
	se.file("still works")
}

func TestCommandWaitsForItsClusterVersion(t *testing.T) {
	w := newWorld(t)
	h := w.srv.replicas.get(1)
	if _, err := h.submit(w.ctx, &state.InitDrive{Drive: 1}); err != nil { // w.drive would raise the version
		t.Fatal(err)
	}
	for version, op := range []state.Internal{
		&state.CopiesLost{}, &state.CreateSnapshot{Drive: 1, Name: "s"}, &state.CarryTokens{},
	} {
		if _, err := h.submit(w.ctx, op); !errs.Is(err, errs.Version) || errs.HintOf(err) == "" {
			t.Fatalf("%T at version %d: %v", op, h.clusterVersion(), err)
		}
		if _, err := h.submit(w.ctx, &state.RaiseVersion{Version: meta.ClusterV2 + meta.ClusterVersion(version)}); err != nil {
			t.Fatal(err)
		}
		if _, err := h.submit(w.ctx, op); err != nil { // the snapshot would exist, had it been committed before
			t.Fatalf("%T at version %d: %v", op, h.clusterVersion(), err)
		}
	}
}

func TestNewerEntryStopsTheGroup(t *testing.T) {
	w := newWorld(t)
	w.srv.replicas.get(1).group.Propose([]byte{200, 1, 2})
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
	w.srv.dir.reserve.SetNeed("test", 1<<60)
	defer w.srv.dir.reserve.SetNeed("test", 0)
	if err := w.srv.dir.reserve.Refresh(); err != nil {
		t.Fatal(err)
	}
	id, create := se.welcome.Session, &meta.Make{Parent: meta.RootIno, Name: "f", Mode: meta.ModeRegular}
	cmd, refused := w.srv.replicas.get(1).encodeAdmitted(state.Entry{Items: []state.Item{
		{Session: id, ID: se.lastOp, Op: create}, // a retry
		{Session: id, ID: se.lastOp + 1, Op: create},
		{Session: id, ID: se.lastOp + 2, Op: &meta.Unlink{Parent: meta.RootIno, Name: "f"}},
		{Session: id, First: 1, Records: []meta.LogRecord{{Op: create}}},
		{Internal: &state.DropDrive{Drive: 1}},
		{Internal: &state.CreateDrive{Name: "new"}},
	}})
	e, err := state.DecodeEntry(cmd)
	if err != nil || len(refused) != 2 || !errs.Is(refused[1], errs.NoSpace) || !errs.Is(refused[5], errs.NoSpace) || e.Items[1].Op != nil {
		t.Fatalf("refused %v, entry %+v, %v", refused, e, err)
	}
}

func TestAdmissionOfEveryMutation(t *testing.T) {
	type admission struct {
		addsData, delegable bool
		version             meta.ClusterVersion
	}
	want := map[meta.OpKind]admission{
		meta.KindMake:        {true, true, meta.ClusterV1},
		meta.KindLink:        {true, true, meta.ClusterV1},
		meta.KindUnlink:      {false, true, meta.ClusterV1},
		meta.KindRmdir:       {false, true, meta.ClusterV1},
		meta.KindRename:      {false, true, meta.ClusterV1},
		meta.KindSetAttr:     {false, true, meta.ClusterV1},
		meta.KindSetXattr:    {true, true, meta.ClusterV1},
		meta.KindRemoveXattr: {false, true, meta.ClusterV1},
		meta.KindWrite:       {true, true, meta.ClusterV1},
		meta.KindLateAck:     {false, true, meta.ClusterV1},
		meta.KindFallocate:   {true, false, meta.ClusterV2},
		meta.KindClone:       {true, false, meta.ClusterV3},
	}
	accepts := func(f meta.Frame, v meta.ClusterVersion) bool {
		return checkOpVersions([]meta.Frame{f}, func() meta.ClusterVersion { return v }) == nil
	}
	for kind := meta.OpKind(0); !kind.IsRead(); kind++ {
		op := meta.NewOp(kind)
		if op == nil {
			continue
		}
		got := admission{addsData: addsData(&state.Item{Op: op})}
		got.delegable = accepts(&meta.Log{Records: []meta.LogRecord{{Op: op}}}, meta.MaxClusterVersion)
		for v := meta.MaxClusterVersion; v >= meta.ClusterV1 && accepts(&meta.OpFrame{Op: op}, v); v-- {
			got.version = v
		}
		if got != want[kind] {
			t.Errorf("%T: got %+v, want %+v", op, got, want[kind])
		}
	}
	for _, op := range []meta.Op{&meta.Unlink{If: meta.Condition{Ino: 2}}, &meta.Rename{If: meta.Condition{Ino: 2}}} {
		if accepts(&meta.OpFrame{Op: op}, meta.ClusterV3) || !accepts(&meta.OpFrame{Op: op}, meta.ClusterV4) ||
			accepts(&meta.Log{Records: []meta.LogRecord{{Op: op}}}, meta.MaxClusterVersion) {
			t.Errorf("%T with a condition must need version 4, and stay out of logs", op)
		}
	}
	if f := (&meta.OpFrame{Op: &meta.Clone{From: meta.Resume{Session: 1}}}); accepts(f, meta.ClusterV5) || !accepts(f, meta.ClusterV6) {
		t.Error("a Clone with a source session must need version 6")
	}
	for _, op := range []meta.Op{&meta.Link{Replace: true, If: meta.Condition{Ino: 2}}, &meta.Write{If: meta.Condition{Ino: 2}}} {
		if accepts(&meta.OpFrame{Op: op}, meta.ClusterV6) || !accepts(&meta.OpFrame{Op: op}, meta.ClusterV7) ||
			accepts(&meta.Log{Records: []meta.LogRecord{{Op: op}}}, meta.MaxClusterVersion) {
			t.Errorf("%+v must need version 7, and stay out of logs", op)
		}
	}
	if f := (&meta.Log{Records: []meta.LogRecord{{Op: &meta.Link{Replace: true}}}}); accepts(f, meta.ClusterV6) || !accepts(f, meta.ClusterV7) {
		t.Error("a replacement in a log must need version 7")
	}
	if addsData(&state.Item{Op: &meta.Fallocate{Punch: true}}) {
		t.Error("punching a hole is refused on a full disk")
	}
}
