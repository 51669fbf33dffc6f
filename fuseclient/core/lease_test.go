package core

import (
	"slices"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// withLeases returns a ready client on a kernel with epochs. The server's clock
// is 1e18 at time 1e9.
func withLeases(t *testing.T, change ...func(*Config)) *harness {
	h := newHarness(t, append([]func(*Config){func(c *Config) { c.IncEpoch = true }}, change...)...)
	h.streamUp()
	h.frame(&meta.Welcome{Session: 77, Epoch: 4, Root: dirAttr(1), TTLMillis: 15000, Now: 1e18})
	h.out = nil
	return h
}

func dirAttr(ino meta.Ino) meta.Attr {
	return meta.Attr{Ino: ino, Mode: meta.ModeDir | 0o755, Nlink: 2, Mtime: 1000, Ctime: 1000, DataVersion: 1}
}

func readGrants(inos ...meta.Ino) (g []meta.Grant) {
	for _, i := range inos {
		g = append(g, meta.Grant{Ino: i, Kind: meta.LeaseRead})
	}
	return g
}

func writeGrants(inos ...meta.Ino) (g []meta.Grant) {
	for _, i := range inos {
		g = append(g, meta.Grant{Ino: i, Kind: meta.LeaseWrite})
	}
	return g
}

// replyWithGrants replies to an operation with grants.
func (h *harness) replyWithGrants(id meta.OpID, r meta.Result, grants []meta.Grant) {
	h.t.Helper()
	h.frame(&meta.Reply{ID: id, Outcome: succeed(r), Grants: grants})
}

func (h *harness) answer(id ReqID) Answer {
	h.t.Helper()
	a := one(h, take[Answer](h), "answers")
	if a.ID != id {
		h.t.Fatalf("answer %+v, want one for %d", a, id)
	}
	return a
}

// completeInval completes the only pending Invalidate and returns its items.
func (h *harness) completeInval() []Inval {
	h.t.Helper()
	v := one(h, take[Invalidate](h), "invalidations")
	h.step(Invalidated{Token: v.Token})
	return v.Items
}

// lookup looks a name up, with these grants in the reply.
func (h *harness) lookup(dir meta.Ino, name string, a meta.Attr, grants []meta.Grant) {
	h.t.Helper()
	id := h.request(&meta.Lookup{Parent: dir, Name: name})
	h.replyWithGrants(h.op().ID, &meta.EntryResult{Attr: a}, grants)
	h.wantResult(id)
}

// ownDir gives the client a write lease on a directory, with its attributes and
// list as its complete listing.
func (h *harness) ownDir(dir meta.Ino, list ...meta.DirEntry) {
	h.t.Helper()
	id := h.request(&meta.ReadDir{Dir: dir, Limit: 100, Plus: true})
	grants := writeGrants(dir)
	for _, e := range list {
		grants = append(grants, meta.Grant{Ino: e.Attr.Ino, Kind: meta.LeaseWrite})
	}
	h.replyWithGrants(h.op().ID, &meta.DirResult{EOF: true, Plus: true, Entries: list}, grants)
	h.wantResult(id)
	id = h.request(&meta.GetAttr{Ino: dir})
	a := dirAttr(dir)
	a.Size = uint64(len(list))
	h.replyWithGrants(h.op().ID, &meta.AttrResult{Attr: a}, writeGrants(dir))
	h.wantResult(id)
	frames[*meta.Credit](h)
	h.frame(&meta.Credited{FirstGroup: 500, Groups: 64, Unlimited: true})
}

func entryOf(name string, ino meta.Ino) meta.DirEntry {
	return meta.DirEntry{Name: name, Cookie: meta.NameCookie(name), Attr: regular(ino, 0, 1)}
}

func TestOpenAnnouncesLeases(t *testing.T) {
	for _, no := range []bool{false, true} {
		h := newHarness(t, func(c *Config) { c.NoLeases = no })
		h.streamUp()
		if o := one(h, frames[*meta.Open](h), "opens"); o.Leases == no {
			t.Fatalf("NoLeases %v announces %v", no, o.Leases)
		}
	}
}

func TestCachedReads(t *testing.T) {
	h := withLeases(t)
	h.lookup(1, "a", regular(10, 5, 1), readGrants(1, 10))
	a := h.answer(h.request(&meta.Lookup{Parent: 1, Name: "a"}))
	if e := a.Result.(*meta.EntryResult); e.Attr.Ino != 10 || a.Cache.Entry != 8e9 || a.Cache.Attr != 8e9 {
		t.Fatalf("%+v", a) // C3: 10 s of lease validity, minus 2 s
	}
	a = h.answer(h.request(&meta.GetAttr{Ino: 10}))
	if a.Result.(*meta.AttrResult).Attr.Size != 5 || a.Cache.Attr != 8e9 {
		t.Fatalf("%+v", a)
	}
	h.wantErr(h.request(&meta.GetXattr{Ino: 10, Name: "security.capability"}), errs.NoAttr)
	h.wantErr(h.request(&meta.GetXattr{Ino: 10, Name: "system.other"}), errs.Unsupported)
	if n := h.wantResult(h.request(&meta.ListXattr{Ino: 10})).(*meta.NamesResult); len(n.Names) != 0 {
		t.Fatalf("%+v", n)
	}
	h.wantQuiet("all of it was local")
	// A name that does not exist.
	id := h.request(&meta.Lookup{Parent: 1, Name: "no"})
	h.frame(&meta.Reply{ID: h.op().ID, Outcome: fail(errs.NotExist), Grants: readGrants(1)})
	if a := h.answer(id); !errs.Is(a.Err, errs.NotExist) || a.Cache.Entry != 8e9 {
		t.Fatalf("%+v", a)
	}
	if a := h.answer(h.request(&meta.Lookup{Parent: 1, Name: "no"})); !errs.Is(a.Err, errs.NotExist) || a.Cache.Entry != 8e9 {
		t.Fatalf("%+v", a)
	}
	// The target of a link.
	link := regular(11, 3, 1)
	link.Mode = meta.ModeSymlink | 0o777
	h.lookup(1, "l", link, readGrants(1, 11))
	id = h.request(&meta.Readlink{Ino: 11})
	h.replyWithGrants(h.op().ID, &meta.BytesResult{Data: []byte("to")}, readGrants(11))
	h.wantResult(id)
	if b := h.wantResult(h.request(&meta.Readlink{Ino: 11})).(*meta.BytesResult); string(b.Data) != "to" {
		t.Fatalf("%+v", b)
	}
	if s := h.c.Stats(); s.ReadLeases != 3 || s.WriteLeases != 0 || s.Local != 7 || s.Waits != 4 {
		t.Fatalf("%+v", s)
	}
}

func TestNotGrantedIsUsedOnce(t *testing.T) {
	h := withLeases(t)
	id := h.request(&meta.Lookup{Parent: 1, Name: "a"})
	h.replyWithGrants(h.op().ID, &meta.EntryResult{Attr: regular(10, 5, 1)}, readGrants(1))
	if a := h.answer(id); a.Cache.Entry != 8e9 || a.Cache.Attr != 0 {
		t.Fatalf("%+v", a)
	}
	id = h.request(&meta.Lookup{Parent: 1, Name: "a"}) // the attributes are not known
	h.replyWithGrants(h.op().ID, &meta.EntryResult{Attr: regular(10, 5, 1)}, nil)
	if a := h.answer(id); a.Cache.Attr != 0 {
		t.Fatalf("%+v", a)
	}
	id = h.request(&meta.Lookup{Parent: 2, Name: "b"})
	h.replyWithGrants(h.op().ID, &meta.EntryResult{Attr: regular(12, 5, 1)}, readGrants(12))
	if a := h.answer(id); a.Cache.Entry != 0 || a.Cache.Attr != 8e9 {
		t.Fatalf("%+v", a)
	}
}

func TestListing(t *testing.T) {
	h := withLeases(t)
	names := []string{"a", "b", "c", "d", "e"}
	slices.SortFunc(names, func(a, b string) int {
		if meta.NameCookie(a) < meta.NameCookie(b) {
			return -1
		}
		return 1
	})
	var all []meta.DirEntry
	for i, n := range names {
		all = append(all, entryOf(n, meta.Ino(10+i)))
	}
	page := func(cookie uint64, part []meta.DirEntry, eof bool) {
		id := h.request(&meta.ReadDir{Dir: 1, Cookie: cookie, Limit: 3, Plus: true})
		grants := readGrants(1)
		for _, e := range part {
			grants = append(grants, readGrants(e.Attr.Ino)...)
		}
		h.replyWithGrants(h.op().ID, &meta.DirResult{EOF: eof, Plus: true, Entries: part}, grants)
		a := h.answer(id)
		if len(a.Lives) != len(part) || a.Lives[0] != (Cache{8e9, 8e9}) {
			t.Fatalf("%+v", a)
		}
	}
	page(0, all[:3], false)
	id := h.request(&meta.Lookup{Parent: 1, Name: "zz"}) // unknown, unless its cookie is in the listed range
	if meta.NameCookie("zz") > all[2].Cookie {
		h.frame(&meta.Reply{ID: h.op().ID, Outcome: fail(errs.NotExist)})
	}
	h.wantErr(id, errs.NotExist)
	page(all[2].Cookie, all[3:], true)
	h.wantErr(h.request(&meta.Lookup{Parent: 1, Name: "yy"}), errs.NotExist)
	var got []string
	for cookie, eof := uint64(0), false; !eof; {
		r := h.wantResult(h.request(&meta.ReadDir{Dir: 1, Cookie: cookie, Limit: 2, Plus: true})).(*meta.DirResult)
		for _, e := range r.Entries {
			got = append(got, e.Name)
			cookie = e.Cookie
		}
		eof = r.EOF
	}
	if !slices.Equal(got, names) {
		t.Fatalf("%v, want %v", got, names)
	}
	h.wantQuiet("local")
	// Another mount changes a name. The cached page ends before it, and the
	// rest is fetched.
	h.frame(&meta.Recall{ID: 1, Items: []meta.RecallItem{{Ino: 1, Mode: meta.RecallNames, Names: []string{names[1]}}}})
	h.completeInval()
	one(h, frames[*meta.Ack](h), "acks")
	r := h.wantResult(h.request(&meta.ReadDir{Dir: 1, Limit: 10, Plus: true})).(*meta.DirResult)
	if len(r.Entries) != 1 || r.EOF {
		t.Fatalf("%+v", r)
	}
	id = h.request(&meta.ReadDir{Dir: 1, Cookie: r.Entries[0].Cookie, Limit: 10, Plus: true})
	h.replyWithGrants(h.op().ID, &meta.DirResult{EOF: true, Plus: true, Entries: all[2:]}, readGrants(1))
	h.wantResult(id)
	r = h.wantResult(h.request(&meta.ReadDir{Dir: 1, Limit: 10})).(*meta.DirResult)
	if len(r.Entries) != 4 || !r.EOF {
		t.Fatalf("%+v", r)
	}
}

func TestRecallNames(t *testing.T) {
	h := withLeases(t)
	h.lookup(1, "a", regular(10, 5, 1), readGrants(1, 10))
	h.lookup(1, "b", regular(11, 5, 1), readGrants(1, 11))
	h.frame(&meta.Recall{ID: 9, Items: []meta.RecallItem{{Ino: 1, Mode: meta.RecallNames, Names: []string{"a", "never"}}}})
	v := one(h, take[Invalidate](h), "invalidations")
	if len(v.Items) != 1 || v.Items[0] != (Inval{Dir: 1, Name: "a"}) {
		t.Fatalf("%+v", v.Items)
	}
	if len(frames[*meta.Ack](h)) > 0 {
		t.Fatal("ack before the invalidation finished")
	}
	// Until the Ack, lookups are answered from the cache without a timeout.
	if a := h.answer(h.request(&meta.Lookup{Parent: 1, Name: "a"})); a.Cache.Entry != 0 {
		t.Fatalf("%+v", a)
	}
	h.step(Invalidated{Token: v.Token})
	if a := one(h, frames[*meta.Ack](h), "acks"); a.Recall != 9 || a.LogSeq != 0 || len(a.Less) != 0 {
		t.Fatalf("%+v", a)
	}
	h.wantResult(h.request(&meta.Lookup{Parent: 1, Name: "b"}))
	h.request(&meta.Lookup{Parent: 1, Name: "a"})
	h.op()
}

func TestRecallRelease(t *testing.T) {
	h := withLeases(t)
	h.lookup(1, "a", regular(10, 5, 1), readGrants(1, 10))
	h.frame(&meta.Recall{
		ID: 1, Items: []meta.RecallItem{
			{Ino: 10, Mode: meta.RecallRelease},
			{Ino: 1, Mode: meta.RecallRelease},
			{Ino: 99, Mode: meta.RecallRelease},
		},
	})
	items := h.completeInval()
	want := []Inval{{Ino: 10}, {Dir: 1, Name: "a"}}
	if !slices.Equal(items, want) {
		t.Fatalf("%+v, want %+v", items, want)
	}
	one(h, frames[*meta.Ack](h), "acks")
	if s := h.c.Stats(); s.ReadLeases != 0 {
		t.Fatalf("%+v", s)
	}
	// Recalling a lease that is not held voids no later grant. The servers
	// grant nothing during a recall, so this grant was made after the Ack.
	id := h.request(&meta.GetAttr{Ino: 10})
	early := h.op()
	h.frame(&meta.Recall{ID: 2, Items: []meta.RecallItem{{Ino: 10, Mode: meta.RecallRelease}}})
	h.completeInval()
	h.replyWithGrants(early.ID, attrOf(10, 5, 1), readGrants(10))
	if a := h.answer(id); a.Cache.Attr == 0 || h.c.Stats().ReadLeases != 1 {
		t.Fatalf("the grant was ignored: %+v", a)
	}
}

func TestGrantThatCrossesARelease(t *testing.T) {
	h := withLeases(t)
	h.lookup(1, "a", regular(10, 5, 1), readGrants(1, 10))
	id := h.request(&meta.Lookup{Parent: 1, Name: "b"})
	early := h.op()
	h.frame(&meta.Recall{ID: 2, Items: []meta.RecallItem{{Ino: 1, Mode: meta.RecallRelease}}})
	h.completeInval()
	h.replyWithGrants(early.ID, &meta.EntryResult{Attr: regular(11, 5, 1)}, readGrants(1, 11))
	if a := h.answer(id); a.Cache.Entry != 0 || a.Cache.Attr == 0 {
		t.Fatalf("%+v", a)
	}
	h.now += heldNameTimeout
	id = h.request(&meta.Lookup{Parent: 1, Name: "b"})
	h.replyWithGrants(h.op().ID, &meta.EntryResult{Attr: regular(11, 5, 1)}, readGrants(1, 11))
	if a := h.answer(id); a.Cache.Entry == 0 {
		t.Fatalf("%+v", a)
	}
}

func TestDrain(t *testing.T) {
	h := withLeases(t)
	h.lookup(1, "a", regular(10, 5, 1), readGrants(1, 10))
	h.now += 1e9
	h.frame(&meta.Recall{ID: 1, Items: []meta.RecallItem{{Ino: 1, Mode: meta.RecallDrain}}})
	h.completeInval()
	one(h, frames[*meta.Ack](h), "acks")
	if a := h.answer(h.request(&meta.Lookup{Parent: 1, Name: "a"})); a.Cache.Entry != 0 {
		t.Fatalf("%+v", a)
	}
	h.advance(4e9)
	r := one(h, frames[*meta.Renew](h), "renewals")
	h.frame(&meta.Renewed{Seq: r.Seq, Now: 1e18})
	h.advance(2e9) // 7 s into a timeout of 8 s
	if len(frames[*meta.Release](h)) > 0 {
		t.Fatal("released before its cache timeout expired")
	}
	h.advance(1e9)
	if f := one(h, frames[*meta.Release](h), "releases"); len(f.Leases) != 1 || f.Leases[0] != (meta.Grant{Ino: 1}) {
		t.Fatalf("%+v", f)
	}
	h.request(&meta.Lookup{Parent: 1, Name: "a"})
	h.op()
}

// The kernel's caches are invalidated before a synchronous mutation is sent.
func TestSelfRecall(t *testing.T) {
	h := withLeases(t)
	h.lookup(1, "a", regular(10, 5, 1), readGrants(1, 10))
	id := h.request(&meta.Unlink{Parent: 1, Name: "a"})
	acq := h.op() // acquire first
	if w := acq.Op.(*meta.Acquire); !slices.Equal(w.Wants, writeGrants(1, 10)) {
		t.Fatalf("%+v", w)
	}
	h.replyWithGrants(acq.ID, &meta.AcquireResult{Attrs: []meta.Attr{dirAttr(1), regular(10, 5, 1)}}, readGrants(1, 10))
	h.wantQuiet("before the invalidation finished")
	items := h.completeInval()
	if want := []Inval{{Epoch: true}, {Ino: 10, Attr: true}}; !slices.Equal(items, want) {
		t.Fatalf("%+v", items)
	}
	u := h.op()
	// While the mutation is in flight, nothing is cached.
	look := h.request(&meta.GetAttr{Ino: 10})
	ga := h.op()
	h.replyWithGrants(ga.ID, attrOf(10, 5, 1), readGrants(10))
	if a := h.answer(look); a.Cache.Attr != 0 {
		t.Fatalf("%+v", a)
	}
	gone := regular(10, 5, 1)
	gone.Nlink = 0
	h.replyWithGrants(u.ID, &meta.AttrResult{Attr: gone}, readGrants(1))
	h.wantResult(id)
	h.wantErr(h.request(&meta.Lookup{Parent: 1, Name: "a"}), errs.NotExist)
	// A lease that was just refused is not requested again.
	h.request(&meta.Make{Parent: 1, Name: "a", Mode: meta.ModeRegular})
	if o := one(h, take[Invalidate](h), "invalidations"); !o.Items[0].Epoch {
		t.Fatalf("%+v", o)
	}
}

func TestTimeoutsWithoutEpoch(t *testing.T) {
	h := withLeases(t, func(c *Config) { c.IncEpoch = false })
	h.lookup(1, "a", regular(10, 5, 1), readGrants(1, 10))
	if a := h.answer(h.request(&meta.Lookup{Parent: 1, Name: "a"})); a.Cache.Entry != 0 || a.Cache.Attr == 0 {
		t.Fatalf("%+v", a)
	}
	h.lookup(2, "b", regular(11, 5, 1), writeGrants(2, 11))
	if a := h.answer(h.request(&meta.Lookup{Parent: 2, Name: "b"})); a.Cache.Entry != 8e9 {
		t.Fatalf("%+v", a)
	}
}

// Exchanged entries keep their kernel timeouts, even in a directory where the
// client issued none.
func TestExchangedNamesWithoutEpoch(t *testing.T) {
	h := withLeases(t, func(c *Config) { c.IncEpoch = false })
	h.lookup(1, "a", regular(10, 5, 1), readGrants(1, 10))
	h.lookup(2, "b", regular(11, 5, 1), writeGrants(2, 11))
	h.wantResult(h.request(&meta.Lookup{Parent: 2, Name: "b"}))
	id := h.request(&meta.Rename{OldParent: 2, OldName: "b", NewParent: 1, NewName: "a", Flags: meta.RenameExchange})
	for _, v := range take[Invalidate](h) {
		h.step(Invalidated{Token: v.Token})
	}
	h.replyWithGrants(h.op().ID, &meta.AttrResult{Attr: regular(11, 5, 1)}, readGrants(1, 2))
	h.wantResult(id)
	if items := h.completeInval(); !slices.Equal(items, []Inval{{Dir: 1, Name: "a"}}) {
		t.Fatalf("invalidated %+v", items)
	}
}

// Without INC_EPOCH, each negative entry is invalidated by name.
func TestNegativeEntryWithoutEpoch(t *testing.T) {
	h := withLeases(t, func(c *Config) { c.IncEpoch = false })
	h.ownDir(1)
	if a := h.answer(h.request(&meta.Lookup{Parent: 1, Name: "none"})); !errs.Is(a.Err, errs.NotExist) || a.Cache.Entry == 0 {
		t.Fatalf("%+v", a)
	}
	h.frame(&meta.Recall{ID: 1, Items: []meta.RecallItem{{Ino: 1, Mode: meta.RecallDowngrade}}})
	if items := h.completeInval(); !slices.Contains(items, Inval{Dir: 1, Name: "none"}) {
		t.Errorf("invalidated %+v", items)
	}
	one(h, frames[*meta.Ack](h), "acks")
}

// Without INC_EPOCH, a blocked entry invalidation completes when its timeout
// expires, even if the same recall invalidates pages.
func TestBlockedEntryExpiresWithoutEpoch(t *testing.T) {
	h := withLeases(t, func(c *Config) { c.IncEpoch = false })
	h.lookup(2, "b", regular(11, 5, 1), writeGrants(2, 11))
	timeout := h.answer(h.request(&meta.Lookup{Parent: 2, Name: "b"})).Cache.Entry
	h.frame(&meta.Recall{ID: 1, Items: []meta.RecallItem{
		{Ino: 2, Mode: meta.RecallNames, Names: []string{"b"}}, {Ino: 11, Mode: meta.RecallRelease}}})
	for _, v := range take[Invalidate](h) {
		if v.Items[0].Dir == 0 {
			h.step(Invalidated{Token: v.Token})
		}
	}
	if len(frames[*meta.Ack](h)) > 0 {
		t.Fatal("ack while the kernel caches the entry")
	}
	h.advance(timeout)
	one(h, frames[*meta.Ack](h), "acks")
}

// While an open request holds the directory's lock, an epoch replaces the
// invalidation of single entries.
func TestLockedDirectory(t *testing.T) {
	h := withLeases(t)
	h.lookup(1, "a", regular(10, 5, 1), readGrants(1, 10))
	h.request(&meta.Lookup{Parent: 1, Name: "other"})
	h.op()
	h.frame(&meta.Recall{ID: 1, Items: []meta.RecallItem{{Ino: 1, Mode: meta.RecallNames, Names: []string{"a"}}}})
	if items := h.completeInval(); len(items) != 1 || !items[0].Epoch {
		t.Fatalf("%+v", items)
	}
	one(h, frames[*meta.Ack](h), "acks")

	h = withLeases(t)
	h.lookup(1, "a", regular(10, 5, 1), readGrants(1, 10))
	h.frame(&meta.Recall{ID: 1, Items: []meta.RecallItem{{Ino: 1, Mode: meta.RecallNames, Names: []string{"a"}}}})
	first := one(h, take[Invalidate](h), "invalidations")
	h.request(&meta.Lookup{Parent: 1, Name: "other"}) // takes the lock before the notification does
	h.op()
	if items := h.completeInval(); len(items) != 1 || !items[0].Epoch {
		t.Fatalf("%+v", items)
	}
	one(h, frames[*meta.Ack](h), "acks")
	h.step(Invalidated{Token: first.Token}) // the first one finishes later
	h.wantQuiet("long done")
}

func TestValidity(t *testing.T) {
	h := withLeases(t)
	h.lookup(1, "a", regular(10, 5, 1), readGrants(1, 10))
	h.step(OpenFile{Ino: 10})
	h.streamDown()
	h.now += 9e9
	if a := h.answer(h.request(&meta.Lookup{Parent: 1, Name: "a"})); a.Cache.Entry != 0 {
		t.Fatalf("%+v", a) // the leases are valid, but no timeout is left
	}
	h.advance(1e9)
	if items := h.completeInval(); !slices.Equal(items, []Inval{{Epoch: true}, {Ino: 10}}) {
		t.Fatalf("%+v", items)
	}
	id := h.request(&meta.GetAttr{Ino: 10})
	h.wantQuiet("the leases have expired")
	h.streamUp()
	h.frame(&meta.Welcome{Session: 77, Epoch: 4, Root: dirAttr(1), TTLMillis: 15000, Now: 1e18, Resumed: true})
	sent := take[Send](h)
	rc, ok := sent[1].Frame.(*meta.Reclaim)
	if !ok || !slices.Equal(rc.Leases, readGrants(1, 10)) || !rc.Last {
		t.Fatalf("%+v", sent[1].Frame)
	}
	h.replyWithGrants(sent[2].Frame.(*meta.OpFrame).ID, attrOf(10, 5, 1), readGrants(10))
	h.wantResult(id)
	h.wantResult(h.request(&meta.Lookup{Parent: 1, Name: "a"})) // the leases are valid again
}

// The reply to a read that was sent before a mutation is not cached after it.
func TestStaleReplyIsNotCached(t *testing.T) {
	h := withLeases(t)
	h.lookup(1, "a", regular(10, 5, 1), writeGrants(1, 10))
	id := h.request(&meta.ReadDir{Dir: 1, Limit: 10, Plus: true})
	early := h.op()
	x := h.request(&meta.SetXattr{Ino: 10, Name: "user.x"})
	h.completeInval()
	h.replyWithGrants(h.op().ID, &meta.EmptyResult{}, writeGrants(10))
	h.wantResult(x)
	h.replyWithGrants(early.ID, &meta.DirResult{EOF: true, Plus: true, Entries: []meta.DirEntry{entryOf("a", 10)}}, writeGrants(1, 10))
	if a := h.answer(id); a.Lives[0].Attr != 0 {
		t.Fatalf("%+v", a)
	}
	h.request(&meta.GetAttr{Ino: 10})
	h.op()
}

// Beyond MaxNodes, the least recently used leases are released early.
func TestTableOverLimit(t *testing.T) {
	h := withLeases(t, func(c *Config) { c.MaxNodes = 3 })
	for i := range 6 {
		id := h.request(&meta.GetAttr{Ino: meta.Ino(10 + i)})
		h.replyWithGrants(h.op().ID, attrOf(meta.Ino(10+i), 0, 1), readGrants(meta.Ino(10+i)))
		h.wantResult(id)
		h.advance(1e6)
	}
	if n := h.c.Stats().Nodes; n != 6 {
		t.Fatalf("%d nodes: the kernel caches their attributes", n)
	}
	for range 2 {
		h.advance(5e9)
		for _, r := range frames[*meta.Renew](h) {
			h.frame(&meta.Renewed{Seq: r.Seq, Now: 1e18})
		}
	}
	h.advance(1e9)
	if n := h.c.Stats().Nodes; n != 3 {
		t.Fatalf("%d nodes", n)
	}
	h.wantResult(h.request(&meta.GetAttr{Ino: 15}))
}

// statfs is answered from memory while this mount changes nothing, and is
// refreshed in the background.
func TestStatFSCache(t *testing.T) {
	h := withLeases(t)
	ask := func() *meta.StatFSResult { return h.wantResult(h.request(&meta.StatFS{})).(*meta.StatFSResult) }
	id := h.request(&meta.StatFS{})
	h.reply(h.op().ID, &meta.StatFSResult{Bytes: 5})
	h.wantResult(id)
	if u := ask(); u.Bytes != 5 {
		t.Fatalf("%+v", u)
	}
	h.wantQuiet("fresh")
	h.advance(statFSFresh)
	if u := ask(); u.Bytes != 5 {
		t.Fatalf("%+v", u)
	}
	h.reply(h.op().ID, &meta.StatFSResult{Bytes: 6})
	if u := ask(); u.Bytes != 6 {
		t.Fatalf("%+v", u)
	}
	h.ownDir(1)
	h.make(1, "f", meta.ModeRegular)
	h.request(&meta.StatFS{})
	sent := take[Send](h) // ordered after the change
	if o, ok := sent[len(sent)-1].Frame.(*meta.OpFrame); !ok || o.After != 1 {
		t.Fatalf("%+v", sent)
	}
}

// Entries that another mount removed are invalidated if the kernel still
// references their inodes, unless they now refer to other inodes.
func TestNameless(t *testing.T) {
	h := withLeases(t)
	for i, name := range []string{"a", "b", "c"} {
		h.lookup(1, name, regular(meta.Ino(10+i), 5, 1), nil)
	}
	h.step(Forget{Ino: 11, N: 1})
	h.lookup(1, "c", regular(20, 5, 1), nil)
	h.out = nil
	h.frame(&meta.Nameless{Inos: []meta.LastName{{Ino: 10, Dir: 1, Name: "a"}, {Ino: 11, Dir: 1, Name: "b"}, {Ino: 12, Dir: 1, Name: "c"}}})
	if got, want := h.completeInval(), []Inval{{Dir: 1, Name: "a", Gone: 10}}; !slices.Equal(got, want) {
		t.Errorf("invalidated %+v, want %+v", got, want)
	}
}
