package core

import (
	"slices"
	"testing"

	"agentdrive/fuseclient/internal/walindex"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// A mount without the database lease has ordinary locks, which may be on their way when it loses a page of the index.
func TestDamageReachesEveryReader(t *testing.T) {
	const main, log, index = 10, 11, 12
	h := contended(t)
	for _, ino := range []meta.Ino{main, log, index} {
		h.c.pins.pinFromReply(&meta.Attr{Ino: ino}, true)
		h.step(OpenFile{Ino: ino})
	}
	h.step(Database{Main: main, Log: log, Index: index})
	readLock := func(owner uint64) meta.FileLock {
		return meta.FileLock{Ino: index, Owner: owner, Kind: meta.LockShared, Start: walindex.LastLock, End: walindex.LastLock}
	}
	guard := meta.FileLock{Ino: index, Flock: true, Owner: MountLockOwner, Kind: meta.LockExcl, End: meta.LockEOF}
	for _, l := range []meta.FileLock{guard, readLock(1)} {
		id := h.request(&meta.SetLock{Lock: l})
		h.reply(h.op().ID, &meta.EmptyResult{})
		h.wantResult(id)
	}
	lock, read := h.request(&meta.SetLock{Lock: readLock(2)}), h.request(ReadFile{Ino: log, Len: 4096})
	h.out, h.refusing = nil, false

	h.request(LostPages{Ino: index, Err: errs.E("write", errs.Quota, "", nil)})
	answers := take[Answer](h)
	for id, kind := range map[ReqID]errs.Kind{lock: errs.Quota, read: errs.Stale} {
		if !slices.ContainsFunc(answers, func(a Answer) bool { return a.ID == id && errs.Is(a.Err, kind) }) {
			t.Errorf("request %d has not failed with %v: %+v", id, kind, answers)
		}
	}
	v := one(h, take[Invalidate](h), "invalidations")
	if !slices.Equal(v.Items, []Inval{{Ino: main}, {Ino: log}}) {
		t.Errorf("invalidated %+v, want the main file and the log", v.Items)
	}
	h.wantErr(h.request(&meta.GetAttr{Ino: main}), errs.Stale) // as for a read beyond its end

	h.request(ReadFile{Ino: index, Len: 4096})
	h.wantQuiet("while the kernel caches the log")
	h.step(Invalidated{Token: v.Token})
	if m, ok := h.op().Op.(*meta.ReadMap); !ok || m.Ino != index {
		t.Error("the fault on the index has not continued")
	}
}
