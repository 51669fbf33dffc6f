package state

import (
	"testing"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

func TestRetainedFilesExpire(t *testing.T) {
	q := newQuotaWorld(t, 0, 0)
	do := func(op Internal) {
		t.Helper()
		if o := q.internal(op); o.Err != nil {
			t.Fatal(o.Err)
		}
		q.check()
	}
	do(&RaiseVersion{Version: meta.ClusterV3})
	retain := func() meta.Ino {
		ino := q.must(&meta.Make{Parent: meta.RootIno, Mode: meta.ModeRegular | meta.MakeUnnamed}).(*meta.EntryResult).Attr.Ino
		q.must(&meta.SetXattr{Ino: ino, Name: meta.XattrRetain, Value: []byte("name")})
		q.check()
		do(&ResolveOrphans{Drive: 1, Orphans: []OrphanPins{{Ino: ino}}})
		return ino
	}
	before := q.statfs().Files
	expired, released, named := retain(), retain(), retain()
	q.must(&meta.RemoveXattr{Ino: released, Name: meta.XattrRetain})
	q.must(&meta.Link{Ino: named, Parent: meta.RootIno, Name: "named"})
	q.index += uint64(meta.RetainFor/time.Second) - 60 // an entry takes a second
	retain()
	do(&ExpireRetained{})
	q.use(0, before+3)
	q.index += 60
	do(&ExpireRetained{})
	q.use(0, before+2)
	wantKind(t, q.try(&meta.Link{Ino: expired, Parent: meta.RootIno, Name: "late"}, Reserved{}), errs.Stale)

	q.internal(&DropDrive{Drive: 1, Force: true})
	q.reclaim()
	v := q.view()
	defer v.Release()
	if left, err := tree.ExpiredRetentions(v, 1<<62, 1); err != nil || len(left) > 0 {
		t.Fatalf("the deleted drive left %v, %v", left, err)
	}
}
