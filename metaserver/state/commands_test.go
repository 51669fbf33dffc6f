package state

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// commandsByVersion lists what each release could decode. A released list never changes.
var commandsByVersion = map[meta.ClusterVersion][]string{
	meta.ClusterV1: strings.Fields(`
		AckReplies AllocGroups CloseSession CopiesDone CreateDrive DropDrive Follow ForgetFreed InitCluster InitDrive
		MarkDrive Measure OpenSession PutRecord PutServer RaiseVersion Reclaim RemoveDrive RemoveRecord ResolveOrphans
		Retoken Revoke SetQuota Swept UnpinOrphans
	`),
	meta.ClusterV2: strings.Fields(`
		ConvertBlocks CopiesLost ForgetObjects ForgetSurplus Import MoveBlocks Relocate ReserveBlocks SetPolicy
		SetServerState SetTiers
	`),
	meta.ClusterV3: strings.Fields(`
		AdvanceMerge BeginMerge ClaimBucket CompleteDirQuota ConfineBlocks CreateFork CreateSnapshot DeleteSnapshot
		DropStubs ExpireRetained FlushDrive InitFork Prune PruneEpochs Recovered RelistDrive ReplayWriteLog
		ReserveCredit RetireBearers RevokeSerials SetDirQuota SetFormation SetLayout SetLimits SetLostObjects
		SetPacking SetRollback SetSchedule SkipDriveIDs StagePatch StartRun WriteLog
	`),
	meta.ClusterV4: {"AdvanceMove", "BeginMove", "CarryTokens", "ExpireHistory", "FreezeMove", "ListMoved", "NoteDepartures", "PurgeMove", "ReceiveMove", "RevokeAll", "SetHistory"},
	meta.ClusterV5: {"BeginImport", "Detach", "DropShortcut", "FinishImport", "Flatten", "GiveUp", "LimitHistory", "PutObjects", "ReserveForDrive"},
	meta.ClusterV6: {"RecordPushed", "SealHistory", "SetCopying", "SetService", "SetSharedPages"},
	meta.ClusterV7: {"RestoreStub", "SetCompression", "SetSettings"},
}

func nameOf(op Internal) string { return reflect.TypeOf(op).Elem().Name() }

// wantCommands checks which commands have a property. Each is passed with all fields zero.
func wantCommands(t *testing.T, want []string, has func(Internal) bool) {
	t.Helper()
	var got []string
	for kind := range commands {
		if op := newInternal(kind); has(op) {
			got = append(got, nameOf(op))
		}
	}
	slices.Sort(got)
	if want := slices.Sorted(slices.Values(want)); !slices.Equal(got, want) {
		t.Errorf("got %v\nwant %v", got, want)
	}
}

// This also finds a command that inherits apply from one that it embeds.
func TestEveryCommandHasOneRow(t *testing.T) {
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	var declared []string
	for _, name := range slices.DeleteFunc(files, func(name string) bool { return strings.HasSuffix(name, "_test.go") }) {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		for _, decl := range file.Decls {
			if f, ok := decl.(*ast.FuncDecl); ok && f.Recv != nil && f.Name.Name == "apply" {
				declared = append(declared, strings.TrimPrefix(types.ExprString(f.Recv.List[0].Type), "*"))
			}
		}
	}
	wantCommands(t, declared, func(Internal) bool { return true })
}

func TestEveryCommandHasItsVersion(t *testing.T) {
	for kind := range commands {
		op := newInternal(kind)
		if v := Describe(op).MinVersion; v > meta.MaxClusterVersion || !slices.Contains(commandsByVersion[v], nameOf(op)) {
			t.Errorf("%T is not listed for cluster version %d", op, v)
		}
	}
}

func TestCommandsThatAddData(t *testing.T) {
	wantCommands(t, []string{"CreateDrive", "CreateFork", "CreateSnapshot", "Flatten", "PutObjects", "ReceiveMove", "RecordPushed", "StagePatch"}, func(op Internal) bool { return Describe(op).AddsData })
}

func TestCommandsRefusedDuringARestore(t *testing.T) {
	want := strings.Fields(`
		AdvanceMerge BeginMerge CarryTokens CompleteDirQuota CreateDrive CreateFork CreateSnapshot DeleteSnapshot
		DropShortcut DropStubs ExpireHistory Flatten FlushDrive InitFork Prune PutRecord RelistDrive Relocate ReserveCredit RetireBearers RevokeAll
		RevokeSerials SetDirQuota SetHistory LimitHistory SetLimits SetPacking SetSchedule StagePatch BeginMove ReceiveMove
		BeginImport PutObjects FinishImport Detach SetService SetCopying RecordPushed SealHistory SetSharedPages SetSettings RestoreStub
	`)
	wantCommands(t, want, func(op Internal) bool {
		w := newWorld(t, 1)
		w.internal(&RaiseVersion{Version: meta.MaxClusterVersion})
		w.internal(&Import{Backup: "b"})
		w.internal(&InitDrive{}) // for Relocate
		o := w.internal(op)
		return o.Err != nil && o.Err.Kind == errs.Busy
	})
}

func TestBarriersOfEveryCommand(t *testing.T) {
	live, snapshot := meta.Version{Drive: 2}, meta.Version{Drive: 2, Snapshot: "s"}
	want := map[Internal]Description{
		&CreateSnapshot{Drive: 1}:                  {Flush: 1},
		&SetHistory{Drive: 1}:                      {Flush: 1},
		&FlushDrive{Drive: 1}:                      {Flush: 1},
		&SetDirQuota{SetQuota: SetQuota{Drive: 1}}: {Flush: 1, UntilApplied: true},
		&CompleteDirQuota{Drive: 1}:                {Flush: 1, UntilApplied: true},
		&InitFork{Drive: 1, From: live}:            {Flush: 2},
		&InitFork{Drive: 1, From: snapshot}:        {},
		&BeginMerge{Drive: 1, From: live}:          {Flush: 2, Recall: 1},
		&BeginMerge{Drive: 1, From: snapshot}:      {Recall: 1},
	}
	var names []string
	for op, w := range want {
		names = append(names, nameOf(op))
		if d := Describe(op); d.Flush != w.Flush || d.Recall != w.Recall || d.UntilApplied != w.UntilApplied {
			t.Errorf("%T%+v: got %+v, want the barriers of %+v", op, op, d, w)
		}
	}
	slices.Sort(names)
	names = slices.Compact(names)
	wantCommands(t, names, func(op Internal) bool { return commands[kindOf(op)].barrier != noBarrier })
	wantCommands(t, names, func(op Internal) bool { _, ok := op.(barrierCommand); return ok })
}
