package core

import (
	"fmt"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// missing looks up f0, f1, ... in the root, one server reply each.
func (h *harness) missing(from, to int) {
	h.t.Helper()
	for i := from; i < to; i++ {
		ino := meta.Ino(10 + i)
		h.lookup(1, fmt.Sprint("f", i), regular(ino, 100, 3), readGrants(1, ino))
	}
}

// listingFiles has missed often enough that the root is being listed for a lookup of f2.
func listingFiles(t *testing.T) (*harness, ReqID, *meta.OpFrame) {
	h := withLeases(t)
	h.step(ClusterVersion{meta.ClusterV2})
	h.hold(meta.LeaseRead, dirAttr(1))
	h.missing(0, minFetch/missEarns-1)
	id := h.request(&meta.Lookup{Parent: 1, Name: "f2"})
	o := h.op()
	if list, ok := o.Op.(*meta.ListDir); !ok || !list.Speculative || list.Write {
		t.Fatalf("sent %+v", o.Op)
	}
	return h, id, o
}

// filesPage lists f0 to f<n-1>, with maps.
func filesPage(n int) *meta.ListResult {
	res := &meta.ListResult{Page: meta.DirResult{EOF: true, Plus: true}}
	for i := range n {
		e := entryOf(fmt.Sprint("f", i), meta.Ino(10+i))
		e.Attr = regular(e.Attr.Ino, 100, 3)
		res.Page.Entries = append(res.Page.Entries, e)
		res.Maps = append(res.Maps, *mapOf(e.Attr, pattern(0, 100)))
	}
	return res
}

func TestMissesListTheDirectory(t *testing.T) {
	h, id, o := listingFiles(t)
	h.replyWithGrants(o.ID, filesPage(5), readGrants(1, 10, 11, 12, 13))
	h.wantResult(id)
	h.wantResult(h.request(&meta.Lookup{Parent: 1, Name: "f3"}))
	h.wantData(h.read(13, 0, 100), pattern(0, 100), nil)
	h.wantErr(h.request(&meta.Lookup{Parent: 1, Name: "none"}), errs.NotExist)

	// f4 was in the reply without a grant, so nothing of it may be used.
	id = h.request(&meta.Lookup{Parent: 1, Name: "f4"})
	h.replyWithGrants(h.op().ID, &meta.EntryResult{Attr: regular(14, 50, 4)}, readGrants(1, 14))
	h.wantResult(id)
	id = h.request(ReadFile{Ino: 14, Len: 100})
	h.replyErr(h.op().ID, errs.IO) // reading f3 has earned another listing, which brings nothing
	h.reply(h.op().ID, mapOf(regular(14, 50, 4), pattern(7, 50)))
	h.wantData(h.wantResult(id).(*FilePlan), pattern(7, 50), nil)
}

func TestFailedListingFallsBackToLookup(t *testing.T) {
	h, id, o := listingFiles(t)
	h.replyErr(o.ID, errs.IO)
	h.replyWithGrants(h.op().ID, &meta.EntryResult{Attr: regular(12, 100, 3)}, readGrants(1, 12))
	h.wantResult(id)
}

func TestListedMapDoesNotOutliveARecall(t *testing.T) {
	h, id, o := listingFiles(t)
	h.frame(&meta.Recall{ID: 5, Items: []meta.RecallItem{{Ino: 11, Mode: meta.RecallRelease}}})
	h.completeInval()
	h.hold(meta.LeaseRead, regular(11, 50, 4))
	h.replyWithGrants(o.ID, filesPage(3), readGrants(1, 10, 11, 12))
	h.wantResult(id)
	id = h.request(ReadFile{Ino: 11, Len: 100})
	h.reply(h.op().ID, mapOf(regular(11, 50, 4), pattern(7, 50)))
	h.wantData(h.wantResult(id).(*FilePlan), pattern(7, 50), nil)
}

func TestListedMapDoesNotHideOwnWrite(t *testing.T) {
	h, id, o := listingFiles(t)
	h.frame(&meta.Credited{FirstGroup: 50, Groups: 100, Unlimited: true})
	h.hold(meta.LeaseWrite, regular(12, 100, 3))
	write := h.request(WriteFile{Ino: 12, Data: pattern(7, 100), Sync: true})
	h.ackLog()
	h.wantResult(write)
	h.replyWithGrants(o.ID, filesPage(3), readGrants(1, 10, 11, 12))
	h.wantResult(id)
	id = h.request(ReadFile{Ino: 12, Len: 100})
	h.reply(h.op().ID, mapOf(regular(12, 100, 4), pattern(7, 100)))
	h.wantData(h.wantResult(id).(*FilePlan), pattern(7, 100), nil)
}

func TestNoListDirBeforeClusterV2(t *testing.T) {
	h := withLeases(t)
	h.step(ClusterVersion{meta.ClusterV1})
	h.hold(meta.LeaseRead, dirAttr(1))
	h.missing(0, 64)
	h.request(&meta.ReadDir{Dir: 1, Limit: 10, Plus: true})
	if o := h.op(); o.Op.Kind() != meta.KindReadDir {
		t.Errorf("sent %+v", o.Op)
	}
}

// Other misses wait for a fetch, so it must not go through a directory that the cache could not hold.
func TestFetchStopsInADirectoryThatIsTooLarge(t *testing.T) {
	for size, wantOps := range map[uint64]int{10: 1, DefaultMaxNodes: 0} {
		h, id, o := listingFiles(t)
		h.c.leases.nodeOf(1).attr.Size = size
		page := filesPage(5)
		page.Page.EOF = false
		h.replyWithGrants(o.ID, page, readGrants(1, 10, 11, 12, 13, 14))
		h.wantResult(id)
		if ops := sentOps(h); len(ops) != wantOps {
			t.Errorf("%d entries: %d further pages are fetched, want %d", size, len(ops), wantOps)
		}
	}
}

// The prefetcher does not list a directory again for a single miss, unless the cache has lost what it listed.
func TestEvictedMapsAreListedAgain(t *testing.T) {
	h, id, o := listingFiles(t)
	inos := []meta.Ino{1, 10, 11, 12, 13, 14}
	h.replyWithGrants(o.ID, filesPage(5), readGrants(inos...))
	h.wantResult(id)
	h.c.prefetch.historyOf(1).listed |= listMaps
	h.c.prefetch.allowance[listMaps] = fetchAheadFrom - 1
	h.c.reads.maps.Drop(13)
	h.c.reads.maps.Drop(14)

	id = h.request(ReadFile{Ino: 13, Len: 100})
	o = h.op()
	if list, ok := o.Op.(*meta.ListDir); !ok || !list.Maps {
		t.Fatalf("sent %+v", o.Op)
	}
	h.replyWithGrants(o.ID, filesPage(5), readGrants(inos...))
	h.wantData(h.wantResult(id).(*FilePlan), pattern(0, 100), nil)
	h.wantData(h.read(14, 0, 100), pattern(0, 100), nil)
}

// A new stream drops all maps. Unlike an eviction, that is no reason to fetch less.
func TestExpiredMapsKeepTheAllowance(t *testing.T) {
	h, id, o := listingFiles(t)
	h.replyWithGrants(o.ID, filesPage(5), readGrants(1, 10, 11, 12, 13, 14))
	h.wantResult(id)
	h.c.prefetch.historyOf(1).listed |= listMaps
	h.c.prefetch.allowance[listMaps] = expandFrom
	h.c.reads.expireMaps()

	h.request(ReadFile{Ino: 13, Len: 100})
	if list, ok := h.op().Op.(*meta.ListDir); !ok || !list.Maps {
		t.Fatal("the directory is not listed again")
	}
	if left := h.c.prefetch.allowance[listMaps]; left < expandFrom {
		t.Errorf("the allowance has shrunk from %d to %d", expandFrom, left)
	}
}
