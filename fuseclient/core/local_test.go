package core

import (
	"slices"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// log waits for the log to be sent and returns the frame.
func (h *harness) log() *meta.Log {
	h.t.Helper()
	h.advance(logDelay)
	return one(h, frames[*meta.Log](h), "logs")
}

func (h *harness) make(dir meta.Ino, name string, mode uint32) meta.Attr {
	h.t.Helper()
	a := h.answer(h.request(&meta.Make{Parent: dir, Name: name, Mode: mode, Excl: true}))
	if a.Err != nil || a.Cache.Attr != 0 {
		h.t.Fatalf("%+v", a)
	}
	return a.Result.(*meta.EntryResult).Attr
}

func TestLocalOperations(t *testing.T) {
	h := withLeases(t)
	h.ownDir(1)
	f := h.make(1, "f", meta.ModeRegular|0o644)
	if f.Ino != 500<<meta.SlotBits || f.Nlink != 1 || f.Ctime != 1e18 {
		t.Fatalf("%+v", f)
	}
	d := h.make(1, "d", meta.ModeDir|0o755)
	if d.Nlink != 2 || d.Ino != 500<<meta.SlotBits+1 {
		t.Fatalf("%+v", d)
	}
	g := h.make(d.Ino, "g", meta.ModeFIFO|0o600)
	if g.Ino>>meta.SlotBits != 501 {
		t.Fatalf("%+v", g)
	}
	root := h.wantResult(h.request(&meta.GetAttr{Ino: 1})).(*meta.AttrResult).Attr
	if root.Size != 2 || root.Nlink != 3 || root.Mtime != 1e18+1 || root.DataVersion != 3 {
		t.Fatalf("%+v", root)
	}
	h.wantErr(h.request(&meta.Rmdir{Parent: 1, Name: "d"}), errs.NotEmpty)
	h.wantResult(h.request(&meta.Link{Parent: d.Ino, Name: "f2", Ino: f.Ino}))
	h.wantResult(h.request(&meta.Unlink{Parent: 1, Name: "f"}))
	h.wantResult(h.request(&meta.Rename{OldParent: d.Ino, OldName: "f2", NewParent: 1, NewName: "f3"}))
	h.wantResult(h.request(&meta.SetAttr{Ino: f.Ino, Set: meta.SetMode, Mode: 0o600}))
	h.wantResult(h.request(&meta.Unlink{Parent: d.Ino, Name: "g"}))
	h.wantResult(h.request(&meta.Rmdir{Parent: 1, Name: "d"}))
	h.wantErr(h.request(&meta.Lookup{Parent: 1, Name: "d"}), errs.NotExist)
	h.wantErr(h.request(&meta.Unlink{Parent: 1, Name: "nothing"}), errs.NotExist)
	a := h.wantResult(h.request(&meta.Lookup{Parent: 1, Name: "f3"})).(*meta.EntryResult).Attr
	if a.Ino != f.Ino || a.Mode != meta.ModeRegular|0o600 || a.Nlink != 1 {
		t.Fatalf("%+v", a)
	}
	h.wantQuiet("all of it was local")
	l := h.log()
	var kinds []meta.OpKind
	for _, r := range l.Records {
		kinds = append(kinds, r.Op.Kind())
	}
	want := []meta.OpKind{
		meta.KindMake, meta.KindMake, meta.KindMake, meta.KindLink, meta.KindUnlink,
		meta.KindRename, meta.KindSetAttr, meta.KindUnlink, meta.KindRmdir,
	}
	if l.First != 1 || !slices.Equal(kinds, want) || l.Records[0].Op.(*meta.Make).Ino != f.Ino {
		t.Fatalf("first %d, %v", l.First, kinds)
	}
	h.frame(&meta.LogAck{Seq: 9})
	if s := h.c.Stats(); s.LogRecords != 0 || s.LogBytes != 0 {
		t.Fatalf("%+v", s)
	}
}

// A mutation acquires the leases that it lacks and then runs locally.
func TestAcquireFirst(t *testing.T) {
	h := withLeases(t)
	h.lookup(1, "a", regular(10, 5, 1), readGrants(1, 10))
	h.frame(&meta.Credited{FirstGroup: 500, Groups: 64, Unlimited: true})
	id := h.request(&meta.Unlink{Parent: 1, Name: "a"})
	acq := h.op()
	dir := dirAttr(1)
	dir.Size = 1
	h.replyWithGrants(acq.ID, &meta.AcquireResult{Attrs: []meta.Attr{dir, regular(10, 5, 1)}}, writeGrants(1, 10))
	if a := h.wantResult(id).(*meta.AttrResult).Attr; a.Nlink != 0 {
		t.Fatalf("%+v", a)
	}
	// An uncached name is looked up first.
	id = h.request(&meta.Make{Parent: 1, Name: "b", Mode: meta.ModeRegular})
	sent := take[Send](h)
	_, ok := sent[0].Frame.(*meta.Log) // the lookup follows the local changes
	l, ok2 := sent[1].Frame.(*meta.OpFrame)
	if !ok || !ok2 || l.Op.Kind() != meta.KindLookup || l.After != 1 {
		t.Fatalf("%+v", sent)
	}
	h.frame(&meta.Reply{ID: l.ID, Outcome: fail(errs.NotExist), Grants: writeGrants(1)})
	h.wantResult(id)
}

func TestLookupFollowsTheLog(t *testing.T) {
	h := withLeases(t)
	h.lookup(1, "a", regular(10, 5, 1), writeGrants(1, 10))
	frames[*meta.Credit](h)
	h.frame(&meta.Credited{FirstGroup: 500, Groups: 64, Unlimited: true})
	id := h.request(&meta.GetAttr{Ino: 1})
	h.replyWithGrants(h.op().ID, &meta.AttrResult{Attr: dirAttr(1)}, writeGrants(1))
	h.wantResult(id)
	h.wantResult(h.request(&meta.Unlink{Parent: 1, Name: "a"}))
	h.request(&meta.ReadDir{Dir: 1, Limit: 10, Plus: true})
	sent := take[Send](h)
	l, ok := sent[0].Frame.(*meta.Log)
	o, ok2 := sent[1].Frame.(*meta.OpFrame)
	if !ok || !ok2 || len(l.Records) != 1 || o.After != 1 {
		t.Fatalf("%+v", sent)
	}
	// The cache is newer than the page.
	h.replyWithGrants(o.ID, &meta.DirResult{EOF: true, Plus: true, Entries: []meta.DirEntry{entryOf("b", 11)}}, writeGrants(1, 11))
	h.wantRequestErr(errs.NotExist, &meta.Lookup{Parent: 1, Name: "a"})
}

func (h *harness) wantRequestErr(k errs.Kind, op any) {
	h.t.Helper()
	take[Answer](h)
	h.wantErr(h.request(op), k)
}

func TestRecallOfWriteFlushesFirst(t *testing.T) {
	h := withLeases(t)
	h.ownDir(1)
	f := h.make(1, "f", meta.ModeRegular|0o644)
	h.frame(&meta.Recall{ID: 3, Items: []meta.RecallItem{{Ino: 1, Mode: meta.RecallDowngrade}}})
	if items := h.completeInval(); len(items) != 0 {
		t.Fatalf("%+v", items)
	}
	sent := take[Send](h)
	if len(sent) != 2 {
		t.Fatalf("%+v", sent)
	}
	if _, ok := sent[0].Frame.(*meta.Log); !ok {
		t.Fatalf("%+v", sent)
	}
	if a := sent[1].Frame.(*meta.Ack); a.LogSeq != 1 || a.Recall != 3 {
		t.Fatalf("%+v", a)
	}
	// The client keeps the file's write lease, and a read lease on the
	// directory.
	h.wantResult(h.request(&meta.SetAttr{Ino: f.Ino, Set: meta.SetMode, Mode: 0o600}))
	h.request(&meta.Make{Parent: 1, Name: "g", Mode: meta.ModeRegular})
	if o := h.op(); o.Op.Kind() != meta.KindAcquire {
		t.Fatalf("%+v", o)
	}
	// Reclaim claims write leases on everything that the remaining log changes.
	h.streamDown()
	h.streamUp()
	h.frame(&meta.Welcome{Session: 77, Epoch: 4, Root: dirAttr(1), TTLMillis: 15000, Now: 1e18, Resumed: true})
	sent = take[Send](h)
	rc := sent[1].Frame.(*meta.Reclaim)
	if !slices.Equal(rc.Leases, writeGrants(1, f.Ino)) {
		t.Fatalf("%+v", rc)
	}
	for _, p := range rc.Pins {
		if p.Ino == f.Ino {
			t.Fatalf("%+v: the log will pin it", rc.Pins)
		}
	}
	if l := sent[2].Frame.(*meta.Log); l.First != 1 || len(l.Records) != 2 {
		t.Fatalf("%+v", l)
	}
}

func TestResumeAfterTheLogArrived(t *testing.T) {
	h := withLeases(t)
	h.ownDir(1)
	f := h.make(1, "f", meta.ModeRegular|0o644)
	h.make(1, "g", meta.ModeRegular|0o644)
	h.log()
	h.streamDown()
	h.streamUp()
	h.frame(&meta.Welcome{Session: 77, Epoch: 4, Root: dirAttr(1), TTLMillis: 15000, Now: 1e18, Resumed: true, LastLogSeq: 1})
	sent := take[Send](h)
	rc := sent[1].Frame.(*meta.Reclaim)
	if !slices.Contains(rc.Pins, meta.Pin{Ino: f.Ino, Count: 1}) || len(rc.Pins) != 1 {
		t.Fatalf("%+v", rc.Pins)
	}
	if l := sent[2].Frame.(*meta.Log); l.First != 2 || len(l.Records) != 1 {
		t.Fatalf("%+v", l)
	}
}

func TestLogStall(t *testing.T) {
	h := withLeases(t)
	h.ownDir(1)
	h.make(1, "a", meta.ModeRegular)
	h.log()
	h.advance(logStallAge)
	id := h.request(&meta.Make{Parent: 1, Name: "b", Mode: meta.ModeRegular})
	h.wantQuiet("the log does not move")
	h.frame(&meta.LogAck{Seq: 1})
	h.wantResult(id)
}

func TestLogIsSentInOrderWhenReady(t *testing.T) {
	h := withLeases(t)
	h.ownDir(1)
	h.make(1, "a", meta.ModeRegular)
	r := &record{timestamp: 5, op: &meta.Unlink{Parent: 1, Name: "z"}}
	h.c.log.append(r)
	h.make(1, "b", meta.ModeRegular)
	h.c.log.afterDurable(3, nil, func(error) {})
	h.step(Tick{})
	if l := one(h, frames[*meta.Log](h), "logs"); len(l.Records) != 1 {
		t.Fatalf("%+v", l)
	}
	h.advance(10 * logDelay)
	if n := len(frames[*meta.Log](h)); n > 0 {
		t.Fatal("sent what is not ready, or behind it")
	}
	h.c.log.markReady(r)
	h.step(Tick{})
	if l := one(h, frames[*meta.Log](h), "logs"); l.First != 2 || len(l.Records) != 2 {
		t.Fatalf("%+v", l)
	}
}

// An exchange is executed by the servers, after the log.
func TestSynchronousMutationFollowsTheLog(t *testing.T) {
	h := withLeases(t)
	h.ownDir(1)
	h.make(1, "a", meta.ModeRegular)
	h.make(1, "b", meta.ModeRegular)
	id := h.request(&meta.Rename{OldParent: 1, OldName: "a", NewParent: 1, NewName: "b", Flags: meta.RenameExchange})
	h.completeInval()
	sent := take[Send](h)
	l, ok := sent[0].Frame.(*meta.Log)
	o, ok2 := sent[1].Frame.(*meta.OpFrame)
	if !ok || !ok2 || len(l.Records) != 2 || o.After != 2 {
		t.Fatalf("%+v", sent)
	}
	h.frame(&meta.LogAck{Seq: 2})
	h.replyWithGrants(o.ID, attrOf(500<<meta.SlotBits, 0, 3), writeGrants(1, 500<<meta.SlotBits))
	h.wantResult(id)
}

func TestEvictionLosesTheLog(t *testing.T) {
	h := withLeases(t)
	h.ownDir(1, entryOf("old", 10))
	f := h.make(1, "f", meta.ModeRegular)
	h.step(OpenFile{Ino: f.Ino})
	h.evict()
	items := take[Invalidate](h)[0].Items
	if !items[0].Epoch || !slices.Contains(items, Inval{Ino: f.Ino}) || !slices.Contains(items, Inval{Ino: 10}) {
		t.Fatalf("%+v", items)
	}
	if n := h.c.Stats().Lost; n != 1 {
		t.Errorf("%d operations are counted as lost, not 1", n)
	}
	h.streamUp()
	h.frame(&meta.Welcome{Session: 78, Epoch: 4, Root: dirAttr(1), TTLMillis: 15000, Now: 1e18})
	h.out = nil
	h.wantErr(h.request(&meta.Make{Parent: 1, Name: "x", Mode: meta.ModeRegular}), errs.IO)
	h.request(&meta.Make{Parent: 1, Name: "x", Mode: meta.ModeRegular}) // the error is reported once
	if o := h.op(); o.Op.Kind() != meta.KindAcquire {
		t.Fatalf("%+v", o)
	}
	h.wantErr(h.request(Fsync{Ino: f.Ino}), errs.IO)
}

func TestRefusedLog(t *testing.T) {
	h := withLeases(t)
	h.ownDir(1)
	h.make(1, "f", meta.ModeRegular)
	h.log()
	h.frame(&meta.LogAck{Seq: 0, Refused: true, Err: errs.E("x", errs.Exist, "", nil)})
	one(h, frames[*meta.Close](h), "closes")
	h.request(&meta.Lookup{Parent: 1, Name: "f"})
	if a := take[Answer](h); len(a) > 0 {
		t.Fatalf("%+v: answered from state that builds on a refused log", a)
	}
	h.evict()
	h.streamUp()
	one(h, frames[*meta.Open](h), "opens")
}

func TestNoGroups(t *testing.T) {
	h := withLeases(t)
	h.ownDir(1)
	h.c.credit = credit{c: h.c, unlimited: true, requested: true}
	id := h.request(&meta.Make{Parent: 1, Name: "f", Mode: meta.ModeRegular})
	h.completeInval()
	o := h.op()
	if m := o.Op.(*meta.Make); m.Ino != 0 {
		t.Fatalf("%+v", m)
	}
	h.replyWithGrants(o.ID, &meta.EntryResult{Attr: regular(40, 0, 1), Created: true}, writeGrants(1, 40))
	h.wantResult(id)
	h.wantResult(h.request(&meta.Lookup{Parent: 1, Name: "f"}))
}

func TestShutdownSendsTheLog(t *testing.T) {
	h := withLeases(t)
	h.ownDir(1)
	h.make(1, "f", meta.ModeRegular)
	h.request(Shutdown{})
	one(h, frames[*meta.Log](h), "logs")
	h.frame(&meta.LogAck{Seq: 1})
	one(h, frames[*meta.Close](h), "closes")
}

func TestLocks(t *testing.T) {
	h := withLeases(t)
	lock := meta.FileLock{Ino: 10, Owner: 5, Kind: meta.LockExcl, Start: 0, End: 99}
	set := func(l meta.FileLock, wait bool) (ReqID, *meta.OpFrame) {
		id := h.request(&meta.SetLock{Lock: l, Wait: wait})
		return id, h.op()
	}
	id, o := set(lock, false)
	h.reply(o.ID, &meta.EmptyResult{})
	h.wantResult(id)
	half := lock
	half.Kind, half.End = meta.Unlocked, 49
	id, o = set(half, false)
	h.reply(o.ID, &meta.EmptyResult{})
	h.wantResult(id)

	// The servers answer a cancelled wait.
	other := meta.FileLock{Ino: 11, Owner: 5, Kind: meta.LockShared, End: meta.LockEOF}
	id, o = set(other, true)
	h.step(Cancel{ID: id})
	if x := one(h, frames[*meta.CancelOp](h), "cancels"); x.ID != o.ID {
		t.Fatalf("%+v", x)
	}
	h.wantQuiet("its answer comes from the servers")
	h.replyErr(o.ID, errs.Interrupted)
	h.wantErr(id, errs.Interrupted)

	// Without a stream the request is interrupted, and Reclaim leaves its lock out.
	id, _ = set(other, true)
	h.streamDown()
	h.step(Cancel{ID: id})
	h.wantErr(id, errs.Interrupted)
	h.streamUp()
	h.frame(&meta.Welcome{Session: 77, Epoch: 4, Root: dirAttr(1), TTLMillis: 15000, Now: 1e18, Resumed: true})
	sent := take[Send](h)
	rc := sent[1].Frame.(*meta.Reclaim)
	want := lock
	want.Start = 50
	if len(rc.Locks) != 1 || rc.Locks[0] != want {
		t.Fatalf("%+v", rc.Locks)
	}
	if len(sent) != 2 {
		t.Fatalf("the request was sent again: %+v", sent)
	}
}

// The servers release a flock before they convert it, so another owner may get
// it. Reclaim must agree with that.
func TestConvertedFlock(t *testing.T) {
	h := withLeases(t)
	set := func(owner uint64, kind meta.LockKind) meta.OpID {
		h.request(&meta.SetLock{Lock: meta.FileLock{Ino: 10, Flock: true, Owner: owner, Kind: kind, End: meta.LockEOF}, Wait: true})
		return h.op().ID
	}
	h.reply(set(1, meta.LockShared), &meta.EmptyResult{})
	waits := set(2, meta.LockExcl)
	converts := set(1, meta.LockExcl)
	h.reply(waits, &meta.EmptyResult{})
	declared := func() []meta.FileLock {
		t.Helper()
		h.streamDown()
		h.streamUp()
		h.frame(&meta.Welcome{Session: 77, Epoch: 4, Root: dirAttr(1), TTLMillis: 15000, Now: 1e18, Resumed: true})
		return one(h, frames[*meta.Reclaim](h), "reclaims").Locks
	}
	if l := declared(); len(l) != 1 || l[0].Owner != 2 {
		t.Fatalf("%+v", l)
	}
	h.reply(set(2, meta.Unlocked), &meta.EmptyResult{})
	h.reply(converts, &meta.EmptyResult{})
	if l := declared(); len(l) != 1 || l[0].Owner != 1 || l[0].Kind != meta.LockExcl {
		t.Fatalf("%+v", l)
	}
	// A request that is never sent converts nothing.
	h.streamDown()
	id := h.request(&meta.SetLock{Lock: meta.FileLock{Ino: 10, Flock: true, Owner: 1, Kind: meta.LockShared, End: meta.LockEOF}})
	h.step(Cancel{ID: id})
	if l := declared(); len(l) != 1 || l[0].Kind != meta.LockExcl {
		t.Fatalf("%+v", l)
	}
}

// The lease and pin of a removed inode are released once the removal is durable
// and the kernel has forgotten the inode.
func TestUnlinkedInodesAreReleased(t *testing.T) {
	h := withLeases(t)
	h.ownDir(1)
	f := h.make(1, "f", meta.ModeRegular)
	h.wantResult(h.request(&meta.Unlink{Parent: 1, Name: "f"}))
	h.step(Forget{Ino: f.Ino, N: 1})
	h.log()
	if len(frames[*meta.Release](h)) > 0 {
		t.Fatal("released before the removal is durable")
	}
	h.frame(&meta.LogAck{Seq: 2})
	h.advance(unpinDelay)
	sent := take[Send](h)
	r, ok := sent[0].Frame.(*meta.Release)
	u, ok2 := sent[1].Frame.(*meta.Unpin)
	if !ok || !ok2 || len(sent) != 2 || r.Leases[0] != (meta.Grant{Ino: f.Ino}) || u.Pins[0] != (meta.Pin{Ino: f.Ino, Count: 1}) {
		t.Fatalf("%+v", sent)
	}
	// Open files stay.
	f = h.make(1, "g", meta.ModeRegular)
	h.step(OpenFile{Ino: f.Ino})
	h.wantResult(h.request(&meta.Unlink{Parent: 1, Name: "g"}))
	h.step(Forget{Ino: f.Ino, N: 1})
	h.log()
	h.frame(&meta.LogAck{Seq: 4})
	h.advance(unpinDelay)
	if len(take[Send](h)) > 0 {
		t.Fatal("released while open")
	}
	h.step(CloseFile{Ino: f.Ino})
	h.advance(unpinDelay)
	if n := len(take[Send](h)); n != 2 {
		t.Fatalf("%d frames", n)
	}
}

// Once the reply to a SetLock has granted the write lease, locks are decided
// locally. They are sent to the servers before the lease is given up.
func TestLocksUnderWrite(t *testing.T) {
	h := withLeases(t)
	h.lookup(1, "a", regular(10, 5, 1), writeGrants(1, 10))
	frames[*meta.Credit](h)
	lock := func(owner uint64, kind meta.LockKind, from, to uint64) *meta.SetLock {
		return &meta.SetLock{Lock: meta.FileLock{Ino: 10, Owner: owner, Kind: kind, Start: from, End: to}}
	}
	id := h.request(lock(5, meta.LockExcl, 0, 9))
	h.replyWithGrants(h.op().ID, &meta.EmptyResult{}, writeGrants(10))
	h.wantResult(id)
	h.wantResult(h.request(lock(5, meta.Unlocked, 0, 4)))
	h.wantResult(h.request(lock(6, meta.LockExcl, 0, 4)))
	h.wantErr(h.request(lock(6, meta.LockShared, 3, 7)), errs.WouldBlock)
	g := h.wantResult(h.request(&meta.GetLock{Lock: lock(7, meta.LockExcl, 8, 8).Lock})).(*meta.LockResult)
	if g.Lock.Owner != 5 || g.Lock.Start != 5 {
		t.Fatalf("%+v", g)
	}
	wait := lock(6, meta.LockExcl, 3, 7)
	wait.Wait = true
	blocked := h.request(wait)
	h.wantQuiet("blocked here")
	second := lock(7, meta.LockExcl, 0, 9)
	second.Wait = true
	other := h.request(second)
	h.wantResult(h.request(lock(8, meta.LockExcl, 50, 59)))
	h.step(Cancel{ID: other})
	h.wantErr(other, errs.Interrupted)

	// On a recall, all locks are sent before the Ack.
	h.frame(&meta.Recall{ID: 1, Items: []meta.RecallItem{{Ino: 10, Mode: meta.RecallDowngrade}}})
	h.completeInval()
	told := sentOps(h)
	var held []meta.FileLock
	for _, o := range told[:len(told)-1] {
		if l := o.Op.(*meta.SetLock).Lock; l.Kind != meta.Unlocked {
			held = append(held, l)
		} else if len(held) > 0 {
			t.Fatal("a lock was sent before the unlock of a conflicting one")
		}
	}
	want := []meta.FileLock{lock(6, meta.LockExcl, 0, 4).Lock, lock(5, meta.LockExcl, 5, 9).Lock, lock(8, meta.LockExcl, 50, 59).Lock}
	if !slices.Equal(held, want) || len(told) != 7 {
		t.Fatalf("%d frames, %+v", len(told), held)
	}
	last := told[6].Op.(*meta.SetLock)
	if !last.Wait || last.Lock.Owner != 6 {
		t.Fatalf("%+v", last)
	}
	for i, o := range told[:6] {
		if len(frames[*meta.Ack](h)) > 0 {
			t.Fatalf("ack before answer %d", i)
		}
		h.reply(o.ID, &meta.EmptyResult{})
	}
	one(h, frames[*meta.Ack](h), "acks")
	h.reply(told[6].ID, &meta.EmptyResult{})
	h.wantResult(blocked)
	h.request(lock(9, meta.LockShared, 100, 100))
	if o := h.op(); o.Op.Kind() != meta.KindSetLock {
		t.Fatalf("%+v", o)
	}
}
