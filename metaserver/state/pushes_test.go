package state

import (
	"fmt"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func TestLifeOfPushRecords(t *testing.T) {
	const drive = 200
	w := newWorld(t, 1)
	var paths []meta.PushedPath
	for i := range meta.MaxObjectsPerCall + 1 {
		paths = append(paths, meta.PushedPath{Path: fmt.Sprint(i), Planned: meta.PushedWrite{Snapshot: "s"}})
	}
	apply := func(ops ...Internal) {
		for _, op := range ops {
			if o := w.internal(op); o.Err != nil {
				t.Fatalf("%T: %v", op, o.Err)
			}
		}
	}
	apply(&RaiseVersion{Version: meta.ClusterV6}, &InitDrive{Drive: drive, Name: "d"}, &BeginImport{drive, "s3://user", 1}, &RecordPushed{drive, 2, paths})
	if o := w.internal(&RecordPushed{drive, 1, paths[:1]}); o.Err == nil || o.Err.Kind != errs.Busy {
		t.Errorf("an earlier push has replaced a record: %v", o.Err)
	}
	for _, key := range [][]byte{keyPushed(drive, "a"), keyService(drive)} {
		if moves, _ := newMemberSet([]Member{{Drive: drive}}).has(key); !moves || !Restorable(1, key) {
			t.Errorf("a move or a restore loses %q", key)
		}
	}
	apply(&DropDrive{Drive: drive}, &Reclaim{1000}, &Reclaim{1000}, &Reclaim{1000})
	if left, err := PushedPaths(w.view(), drive, "", 1); err != nil || len(left) > 0 {
		t.Errorf("a deleted drive has left %v, %v", left, err)
	}
}
