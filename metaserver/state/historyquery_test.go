package state

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/history"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

var logEntries = flag.Int("log.entries", 100_000, "size of the log of BenchmarkLogQueries")

// largeLog has a step in each second, in which one of 20 authors works in one of 50 projects.
type largeLog struct {
	*costWorld
	steps int
}

func (l largeLog) time(step int) int64 { return l.now() + int64(step+1)*int64(time.Second) }

// newLargeLog writes the records without making the files.
func newLargeLog(tb testing.TB, steps, filesPerStep int) largeLog {
	l := largeLog{newCostWorld(tb, true, 0, 1), steps}
	const stepsPerCommit = 10
	for first := 0; first < steps; first += stepsPerCommit {
		tx, err := l.db.Begin()
		l.must(err)
		for step := first; step < first+stepsPerCommit; step++ {
			t, err := TimelineOf(tx, 1)
			l.must(err)
			r := history.NewRecorder(tx, t, l.time(step), nil)
			l.must(r.BeginPatch())
			for _, p := range logStep(step, filesPerStep) {
				l.must(r.AddPatch(&p))
			}
		}
		l.must(tx.Commit(l.index+1+uint64(first/stepsPerCommit), 1))
	}
	return l
}

func logStep(step, files int) []history.Patch {
	dir := fmt.Sprint("/p", step%50, "/d", step)
	work := history.Patch{Author: fmt.Sprint("a", step%20), Changes: []tree.NameChange{
		{Op: meta.Created, Path: dir, Dir: true}, {Op: meta.Written, Path: "/shared/notes"},
		{Op: meta.Created, Path: "/build", Dir: true}, {Op: meta.Created, Path: "/build/out"},
		{Op: meta.Removed, Path: "/build/out"}, {Op: meta.Removed, Path: "/build", Dir: true},
	}}
	if step == 5 {
		work.Changes = slices.Insert(work.Changes, 3, tree.NameChange{Op: meta.Created, Path: "/build/once"})
	}
	for i := range files {
		work.Changes = append(work.Changes, tree.NameChange{Op: meta.Created, Path: fmt.Sprint(dir, "/f", i)})
	}
	patches := []history.Patch{work, {Author: "logger", Changes: []tree.NameChange{{Op: meta.Written, Path: "/var/log"}}}}
	if step == 0 {
		patches = append(patches, history.Patch{Author: "rare", Changes: []tree.NameChange{{Op: meta.Written, Path: "/p1/rare"}}})
	}
	return patches
}

type logQuery struct {
	meta.Selection
	cursor  string
	entries int // of the first page
}

func (l largeLog) queries() map[string]logQuery {
	const page = meta.DefaultTimelinePage
	recent := l.time(l.steps - 40)
	return map[string]logQuery{
		"all":                       {entries: page},
		"an old page":               {cursor: fmt.Sprint(l.steps/2, ".", l.time(l.steps), ".0"), entries: page},
		"author":                    {Selection: meta.Selection{By: "a7"}, entries: page},
		"rare author":               {Selection: meta.Selection{By: "rare"}, entries: 1},
		"unknown author":            {Selection: meta.Selection{By: "nobody"}},
		"directory":                 {Selection: meta.Selection{Path: "/p3"}, entries: page},
		"old file":                  {Selection: meta.Selection{Path: "/p3/d3/f1"}, entries: 1},
		"shared file":               {Selection: meta.Selection{Path: "/shared/notes"}, entries: page},
		"unknown path":              {Selection: meta.Selection{Path: "/p3/none"}},
		"time":                      {Selection: meta.Selection{Since: l.time(l.steps)}},
		"author and path":           {Selection: meta.Selection{By: "rare", Path: "/p1"}, entries: 1},
		"author elsewhere":          {Selection: meta.Selection{By: "a4", Path: "/p3"}},
		"author and time":           {Selection: meta.Selection{By: "rare", Since: recent}},
		"path and time":             {Selection: meta.Selection{Path: "/shared", Since: recent}, entries: 40},
		"author, path and time":     {Selection: meta.Selection{By: "a7", Path: "/shared", Since: recent}, entries: 2},
		"in a directory made often": {Selection: meta.Selection{Path: "/build/none"}},
		"author in that directory":  {Selection: meta.Selection{By: "rare", Path: "/build/out"}},
		"old file there":            {Selection: meta.Selection{Path: "/build/once"}, entries: 1},
		"frequent file there":       {Selection: meta.Selection{Path: "/build/out"}, entries: page},
		"directory of that file":    {Selection: meta.Selection{Path: "/var"}, entries: 1},
		"file written all the time": {Selection: meta.Selection{Path: "/var/log"}, entries: 1},
		"author who only does that": {Selection: meta.Selection{By: "logger"}, entries: 1},
	}
}

func (l largeLog) ask(v kv.View, q logQuery) int {
	t, err := TimelineOf(v, 1)
	l.must(err)
	page, err := t.Read(v, &meta.TimelineCall{Selection: q.Selection, Cursor: q.cursor})
	l.must(err)
	return len(page.Entries)
}

func TestLogQueriesCostAsTheirAnswers(t *testing.T) {
	l := newLargeLog(t, 4000, 2)
	tx, err := l.db.Begin()
	l.must(err)
	defer tx.Discard()
	for name, q := range l.queries() {
		counted := &countingTx{Tx: tx}
		if got := l.ask(counted, q); got != q.entries || counted.reads > 150+4*got {
			t.Errorf("%s: %d entries after %d reads, want %d", name, got, counted.reads, q.entries)
		}
	}
}

func TestLogOfAFileHasWhatPrecedesRepeatedWrites(t *testing.T) {
	w := newHistoryWorld(t, "P put log 0")
	for _, author := range []string{"A", "B", "A"} {
		w.play(author + " mv log old; " + author + " mv old log")
		for range 30 {
			w.append(author, "/log", "1")
		}
	}
	all := w.log(meta.Selection{})
	if got := w.log(meta.Selection{Path: "/log"}); got != all || strings.Count(got, "WRITE") != 3 {
		t.Errorf("got %q, want %q", got, all)
	}
}

func BenchmarkLogQueries(b *testing.B) {
	const entriesPerStep = 250
	l := newLargeLog(b, *logEntries/entriesPerStep, entriesPerStep-7)
	tx, err := l.db.Begin()
	l.must(err)
	defer tx.Discard()
	for name, q := range l.queries() {
		b.Run(name, func(b *testing.B) {
			counted, entries := &countingTx{Tx: tx}, 0
			for b.Loop() {
				counted.reads = 0
				entries = l.ask(counted, q)
			}
			b.ReportMetric(float64(counted.reads), "reads")
			b.ReportMetric(float64(entries), "entries")
		})
	}
}

func TestPagesOfALogThatGrows(t *testing.T) {
	w := newHistoryWorld(t, "")
	w.play("A create a; A create b; A create c")
	var got []meta.RawPath
	for call := (meta.TimelineCall{Limit: 1}); len(got) == 0 || call.Cursor != ""; {
		line, err := TimelineOf(w.view(), 1)
		w.must(err)
		page, err := line.Read(w.view(), &call)
		w.must(err)
		got, call.Cursor = append(got, page.Entries[0].Path), page.Cursor
		w.play(fmt.Sprint("A create n", len(got)))
	}
	if fmt.Sprint(got) != "[/c /b /a]" {
		t.Errorf("got %v", got)
	}
}
