package state

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

var logSeeds = flag.Int("log.seeds", 13, "histories of TestQueriesAgreeWithAFilter")

// Each query must find what a filter finds in the operations, and expiry must leave no key.
func TestQueriesAgreeWithAFilter(t *testing.T) {
	for seed := range uint64(*logSeeds) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			w, r := newHistoryWorld(t, ""), rand.New(rand.NewPCG(seed, 3))
			dirs, names := []string{"/"}, []string{"a", "b", "c", strings.Repeat("n", 250)}
			var done [][3]string // author, operation and path
			for range 25 {
				var items []Item
				var planned [][3]string
				for range 1 + r.IntN(pick(r, []int{4, 80})) {
					author, dir, name := pick(r, strings.Split("AAAAAAAAAB", "")), dirs[max(0, len(dirs)-1-r.IntN(3))], pick(r, names)
					parent, err := w.space(w.drives[author]).ResolvePath(w.view(), dir)
					if errs.Is(err, errs.NotExist) || errs.Is(err, errs.NotDir) {
						parent.Ino, dir = meta.RootIno, "/"
					}
					var op meta.Op = &meta.Make{Parent: parent.Ino, Name: name, Mode: pick(r, []uint32{meta.ModeDir, meta.ModeRegular, meta.ModeRegular}), Excl: true}
					change := meta.Created
					if r.IntN(2) == 0 {
						op, change = pick(r, []meta.Op{&meta.Unlink{Parent: parent.Ino, Name: name}, &meta.Rmdir{Parent: parent.Ino, Name: name}}), meta.Removed
					}
					w.serial++
					items = append(items, Item{Session: w.drives[author].session.Session, Epoch: 1, ID: meta.OpID(w.serial), Op: op})
					planned = append(planned, [3]string{author, string(change), path.Join(dir, name)})
				}
				for i, o := range w.apply(items...) {
					if o.Err == nil {
						done = append(done, planned[i])
					}
					if mk, ok := items[i].Op.(*meta.Make); ok && o.Err == nil && mk.Mode == meta.ModeDir && len(planned[i][2]) < 1000 {
						dirs = append(dirs, planned[i][2])
					}
				}
			}
			for range 20 {
				s := meta.Selection{By: pick(r, []string{"", "A", "B"}), Path: meta.RawPath(pick(r, []string{pick(r, dirs), pick(r, done)[2]}))}
				var want []string
				for _, d := range done {
					if (s.By == "" || s.By == d[0]) && strings.HasPrefix(d[2]+"/", strings.TrimSuffix(string(s.Path), "/")+"/") {
						want = append(want, strings.Join(d[:], " "))
					}
				}
				if got := w.log(s); got != strings.Join(want, "; ") {
					t.Fatalf("%+v: got %q, want %q", s, got, want)
				}
			}
			w.expire(w.now() + 1)
			line, err := TimelineOf(w.view(), 1)
			w.must(err)
			if keys := w.historyKeys(); keys != 2 || line.Entries != 0 || line.Bytes != 0 {
				t.Errorf("an expired history has %d keys, %d entries and %d bytes", keys, line.Entries, line.Bytes)
			}
		})
	}
}

func TestLargeNewDirectory(t *testing.T) {
	w := newHistoryWorld(t, "")
	a := w.drives["A"]
	dir := w.mkdirAll(a, "/d")
	var items []Item
	var want []string
	for i := range 900 {
		name := fmt.Sprint(strings.Repeat("n", 200), i)
		items = append(items, Item{Session: a.session.Session, Epoch: 1, ID: meta.OpID(1000 + i), Op: &meta.Make{Parent: dir, Name: name, Mode: meta.ModeRegular}})
		want = append(want, "A CREATE /d/"+name)
	}
	w.apply(items...)
	for _, line := range slices.Concat(want[:2], want[898:]) {
		if got := w.log(meta.Selection{By: "A", Path: meta.RawPath(strings.Fields(line)[2])}); got != line {
			t.Errorf("got %q, want %q", got, line)
		}
	}
	if files, _, err := w.space(a).TinyFiles(w.view(), 0, ^meta.Ino(0)>>1, tree.MaxPlanExtents); err != nil || len(files) != 0 {
		t.Errorf("a search for files with data finds %v, %v", files, err)
	}
	w.revert(by("A"))
	w.wantListing("")
}

// Files are written in long series, of which the index has only the ends. Each query must find what a filter finds in the whole log.
func TestQueriesFindWholeSeries(t *testing.T) {
	for seed := range uint64(*logSeeds / 3) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			w, r := newHistoryWorld(t, "P put logs/A 0; P put logs/B 0"), rand.New(rand.NewPCG(seed, 4))
			before := w.listing("P")
			for range 30 {
				author := pick(r, strings.Split("AAAB", ""))
				w.index += 10
				dir := w.mkdirAll(w.drives[author], "/build")
				var items []Item
				for _, name := range slices.Repeat([]string{"a", "a", "b", "c"}[r.IntN(3):][:2], 30) {
					for _, op := range []meta.Op{&meta.Make{Parent: dir, Name: name, Mode: meta.ModeRegular}, &meta.Unlink{Parent: dir, Name: name}} {
						w.serial++
						items = append(items, Item{Session: w.drives[author].session.Session, Epoch: 1, ID: meta.OpID(w.serial), Op: op})
					}
				}
				w.apply(items...)
				w.play(author + " rm build")
				w.append(author, "/logs/"+author, "1")
			}
			all := w.entries(meta.Selection{}, 700)
			if len(all) != 30*122+2 {
				t.Fatalf("the log has %d entries", len(all))
			}
			for _, author := range []string{"", "A", "B"} {
				for _, p := range []meta.RawPath{"/build", "/build/a", "/build/b", "/build/c", "/logs", "/logs/A"} {
					s := meta.Selection{By: author, Path: p, Since: pick(r, []int64{0, pick(r, all).Time})}
					want := slices.DeleteFunc(slices.Clone(all), func(e meta.TimelineEntry) bool {
						return author != "" && e.Author != author || !strings.HasPrefix(string(e.Path+"/"), string(p+"/")) || e.Time < s.Since
					})
					if got := w.entries(s, 90); !slices.Equal(got, want) {
						t.Fatalf("%+v: got %v, want %v", s, got, want)
					}
				}
			}
			for _, author := range []string{"A", "B"} {
				call := by(author)
				call.Path = "/logs"
				w.revert(call)
			}
			w.wantListing(before)
			w.expire(w.now() + 1)
			if keys := w.historyKeys(); keys != 2 {
				t.Errorf("an expired history has %d keys", keys)
			}
		})
	}
}

func TestLogOfAVeryDeepPath(t *testing.T) {
	w, deep := newHistoryWorld(t, ""), strings.Repeat("d/", 40)
	w.play("A put " + deep + "f 1; B put " + deep + "g 2" + strings.Repeat("; C create x; C rm x", 512))
	if got := w.log(meta.Selection{Path: meta.RawPath(deep + "f")}); got != "A CREATE /"+deep+"f" {
		t.Errorf("got %q", got)
	}
}
