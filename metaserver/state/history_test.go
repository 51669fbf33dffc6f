package state

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/history"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// historyWorld is a mergeWorld whose drive P keeps a history, and has sessions of the authors A, B and C.
// Each entry takes a second.
type historyWorld struct{ *mergeWorld }

func newHistoryWorld(t *testing.T, before string) historyWorld {
	return newHistoryWorldAt(t, meta.MaxClusterVersion, before)
}

func newHistoryWorldAt(t *testing.T, version meta.ClusterVersion, before string) historyWorld {
	w := historyWorld{newMergeWorldAt(t, version)}
	for _, author := range []string{"A", "B", "C"} {
		facts := meta.TokenFacts{Labels: map[string]string{meta.LabelAuthor: author}}
		open := meta.Open{Nonce: [16]byte{author[0]}, Capability: meta.Capability{Drive: 1, Path: "/", Facts: facts}}
		w.drives[author] = &modelDrive{id: 1, session: w.do(&OpenSession{Open: open}).(*meta.SessionResult)}
	}
	if before != "" {
		w.play(before)
	}
	w.do(&SetHistory{Drive: 1, Keep: int64(time.Hour)})
	w.compareUncached = true
	return w
}

func (w historyWorld) options(q meta.RevertCall) tree.MergeOptions {
	q.Drive = 1
	return tree.MergeOptions{Prefer: q.Prefer, Revert: &q, Fork: "undo", Author: "admin", Via: q.Via(), Contents: tree.NewMergeContents(w)}
}

// revert returns the paths of the conflicts.
func (w historyWorld) revert(q meta.RevertCall) string {
	w.t.Helper()
	var conflicts []string
	w.wantRealPathsLogged(func() {
		for _, c := range w.runPatch(w.drives["P"], meta.Version{Drive: 1}, w.options(q)).Conflicts {
			conflicts = append(conflicts, string(c.Path))
		}
	})
	return strings.Join(slices.Compact(conflicts), " ")
}

// wantRealPathsLogged checks that a patch logs what it removes as it was named before, and all else as it is named after.
func (w historyWorld) wantRealPathsLogged(patch func()) {
	w.t.Helper()
	before, _ := w.read(w.space(w.drives["P"]))
	start := w.now() + 1
	patch()
	after, _ := w.read(w.space(w.drives["P"]))
	for _, e := range w.entries(meta.Selection{Since: start}, meta.MaxTimelinePage) {
		_, left := before[string(cmp.Or(e.OldPath, e.Path))]
		_, arrived := after[string(e.Path)]
		if e.Via != "" && (!left && (e.Op == meta.Removed || e.Op == meta.Renamed) || !arrived && e.Op != meta.Removed) {
			w.t.Errorf("the log has %s %s %s, with a path that did not exist", e.Op, e.OldPath, e.Path)
		}
	}
}

func by(author string) meta.RevertCall { return meta.RevertCall{Selection: meta.Selection{By: author}} }

func (w historyWorld) wantListing(want string) {
	w.t.Helper()
	if got := w.listing("P"); got != want {
		w.t.Errorf("the drive has %q, want %q", got, want)
	}
}

// entries returns the log, oldest first.
func (w historyWorld) entries(s meta.Selection, pageSize int) (list []meta.TimelineEntry) {
	w.t.Helper()
	t, err := TimelineOf(w.view(), 1)
	w.must(err)
	for call := (meta.TimelineCall{Selection: s, Limit: pageSize}); ; {
		page, err := t.Read(w.view(), &call)
		w.must(err)
		list = append(list, page.Entries...)
		if call.Cursor = page.Cursor; call.Cursor == "" {
			slices.Reverse(list)
			return list
		}
	}
}

func (w historyWorld) log(s meta.Selection) string {
	w.t.Helper()
	var lines []string
	for _, e := range w.entries(s, 2) {
		lines = append(lines, strings.Join(strings.Fields(fmt.Sprint(cmp.Or(e.Via, e.Author), " ", e.Op, " ", e.OldPath, " ", e.Path)), " "))
	}
	return strings.Join(lines, "; ")
}

func (w historyWorld) append(author, p, line string) {
	attr, err := w.space(w.drives[author]).ResolvePath(w.view(), p)
	w.must(err)
	w.call(w.drives[author], inline(attr.Ino, attr.Size, line+"\n"))
}

func TestTimelineEntries(t *testing.T) {
	w := newHistoryWorld(t, "P put d/f 1; P put log 0")
	for i := range 20 {
		w.append("A", "/log", fmt.Sprint(i))
	}
	w.play("B mv d/f g; B chmod d; A mv d x; C create x/n; C rm x/n; fork; F put x/m 1; F rm g")
	w.mergeInto("P", tree.MergeOptions{Author: "admin", Via: "merge/F"})
	for want, s := range map[string]meta.Selection{
		"A WRITE /log; B RENAME /d/f /g; B CHMOD /d; A RENAME /d /x; C CREATE /x/n; C REMOVE /x/n; merge/F REMOVE /g; merge/F CREATE /x/m": {},
		"A WRITE /log; A RENAME /d /x":           {By: "A"},
		"merge/F CREATE /x/m":                    {By: "admin", Path: "x/"},
		"merge/F REMOVE /g":                      {By: "merge/F", Path: "/g"},
		"B REMOVE /d/f; B CHMOD /d; A REMOVE /d": {Root: "/d"},
		"A CREATE /x":                            {Root: "/x", By: "A"},
		"":                                       {Path: "/lo"},
	} {
		if got := w.log(s); got != want {
			t.Errorf("%+v: got %q, want %q", s, got, want)
		}
	}
	w.revert(by("merge/F"))
	if got := w.listing("P"); !strings.HasPrefix(got, "g=1 log=") || strings.Contains(got, "x/m") {
		t.Errorf("after the undo of a merge: %s", got)
	}
}

func TestLogOfAMergeThatFollowsRenames(t *testing.T) {
	for steps, want := range map[string]string{
		"F mv d x; F mv x/e x/y; P put d/e/g 5": "RENAME /d /x; RENAME /d/e /x/y",
		"F mv d x; F rm x/f; P put d/e/g 5":     "REMOVE /d/f; RENAME /d /x",
		"F mv d x; F put x/f 2":                 "RENAME /d /x; WRITE /x/f",
		"P mv d x; F mv d/e d/y; F put d/y/g 5": "RENAME /x/e /x/y; WRITE /x/y/g",
	} {
		w := newHistoryWorld(t, "P put d/f 1; P put d/e/g 4")
		w.play("fork; " + steps)
		w.wantRealPathsLogged(func() { w.mergeInto("P", tree.MergeOptions{Author: "admin", Via: "m"}) })
		got := strings.Split(strings.ReplaceAll(w.log(meta.Selection{By: "m"}), "m ", ""), "; ")
		slices.Sort(got)
		if strings.Join(got, "; ") != want {
			t.Errorf("%s: got %q, want %q", steps, got, want)
		}
	}
}

func TestRestoreIsAtMostOneIntervalEarly(t *testing.T) {
	w := newHistoryWorld(t, "P put f 0")
	written := map[int64]string{}
	for i := range 30 {
		w.append("A", "/f", fmt.Sprint(i%10))
		written[w.now()] = w.listing("P")
	}
	call := meta.RevertCall{Selection: meta.Selection{Path: "/f"}, At: w.now() - 12e9 - 1}
	reply := w.runPatch(w.drives["P"], meta.Version{Drive: 1}, w.options(call))
	if reply.Moment > call.At || call.At-reply.Moment > int64(meta.HistoryInterval) {
		t.Errorf("got the state of %d for %d", reply.Moment, call.At)
	}
	w.wantListing(written[(reply.Moment-1)/1e9*1e9])
}

func (w historyWorld) expire(before int64) {
	for {
		t, err := history.Find(w.view(), 1)
		w.must(err)
		if t == nil {
			return
		}
		needed, err := t.NeedsExpiry(w.view(), before)
		w.must(err)
		if !needed {
			return
		}
		w.do(&ExpireHistory{Drive: 1, Before: before})
	}
}

// liveBlocks collects the garbage first.
func (w historyWorld) liveBlocks() (n int) {
	w.resolveOrphans(w.drives["P"], nil)
	for w.do(&Reclaim{Budget: 1000}).(*meta.BytesResult).Data[0] != 1 {
	}
	w.must(CheckFamilies(w.view(), w.problem))
	w.must(w.view().Scan(nil, nil, func(key, val []byte) bool {
		if _, block, _, _ := tree.DecodeBlock(key, val); block.State == tree.BlockLive {
			n++
		}
		return true
	}))
	return n
}

func (w historyWorld) historyKeys() (n int) {
	w.must(w.view().Scan([]byte{history.Prefix}, []byte{history.Prefix + 1}, func(_, _ []byte) bool { n++; return true }))
	return n
}

func TestHistoryExpires(t *testing.T) {
	w := newHistoryWorld(t, "P put d/f 1")
	start := w.now()
	w.play("A put d/f 2; B put d/f 3")
	w.index += 10
	middle := w.now()
	w.play("A put d/f 4")
	w.expire(middle)
	if got, n := w.log(meta.Selection{}), w.liveBlocks(); got != "A WRITE /d/f" || n != 2 {
		t.Errorf("the log is %q, with %d blocks", got, n)
	}
	for _, call := range []meta.RevertCall{{Selection: meta.Selection{By: "A", Since: start}}, {Selection: meta.Selection{Path: "/d"}, At: start}} {
		if _, err := PreviewRevert(w.view(), w.options(call)); !errs.Is(err, errs.Range) {
			t.Errorf("%+v: %v", call, err)
		}
	}
	w.revert(by("A"))
	w.wantListing("d/f=3")
	w.expire(w.now() + 1)
	if keys, n := w.historyKeys(), w.liveBlocks(); keys != 2 || n != 1 {
		t.Errorf("an expired history has %d keys and %d blocks", keys, n)
	}
	w.play("A put d/f 5")
	w.do(&SetHistory{Drive: 1})
	w.play("B put d/f 6")
	w.do(&SetHistory{Drive: 1, Keep: int64(time.Hour)})
	if got := w.log(meta.Selection{}); got != "" {
		t.Errorf("a new history has %q", got)
	}
	w.play("A put d/f 7")
	w.do(&DropDrive{Drive: 1, Force: true})
	w.expire(0)
	if n := w.historyKeys(); n != 0 {
		t.Errorf("a deleted drive leaves %d keys", n)
	}
}

// The undo is one step, although its records fill several intervals.
func TestLargeUndoIsUndoneAndQueriedCheaply(t *testing.T) {
	w := newHistoryWorld(t, "P put quiet 1")
	w.play("B put quiet 2")
	for i := range 1500 {
		p := fmt.Sprint("/d", i%10, "/f", i)
		w.call(w.drives["A"], &meta.Make{Parent: w.mkdirAll(w.drives["A"], path.Dir(p)), Name: path.Base(p), Mode: meta.ModeRegular})
	}
	before := w.listing("P")
	w.revert(by("A"))
	w.wantListing("quiet=2")
	w.revert(by("undo/A"))
	w.wantListing(before)
	tx := &countingTx{Tx: w.db.Begin()}
	for _, s := range []meta.Selection{{By: "B"}, {Path: "/quiet"}} {
		tx.reads = 0
		line, err := TimelineOf(tx, 1)
		w.must(err)
		if page, err := line.Read(tx, &meta.TimelineCall{Selection: s}); err != nil || len(page.Entries) != 1 || tx.reads > 100 {
			t.Errorf("%+v: %+v, %v, after %d reads", s, page, err, tx.reads)
		}
	}
}

func TestHistoryIsInBackups(t *testing.T) {
	w := newHistoryWorld(t, "P put f 1")
	w.play("A put f 2")
	pairs := w.backup()
	w.world = newWorld(t, 1)
	w.index = 1000
	w.do(&RaiseVersion{Version: meta.ClusterV4})
	w.do(&Import{Backup: "b", Pairs: pairs, Done: true})
	w.revert(by("A"))
	w.wantListing("f=1")
}
