package state

import (
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	kvstore "agentdrive/replication/store"
)

// cost is what entries have asked of the store.
type cost struct{ keys, bytes, gets, scans int }

// costWorld applies entries to a real store, one in each commit and millisecond.
type costWorld struct {
	tb      testing.TB
	machine *Machine
	dir     string
	db      *kvstore.Store
	index   uint64
	agents  []*costAgent
	cost
}

type costAgent struct {
	session *meta.SessionResult
	lastIno meta.Ino
	lastOp  meta.OpID
	log     []meta.LogRecord
}

type costTx struct {
	kv.Tx
	*cost
}

func (c costTx) Get(key []byte) ([]byte, bool, error) {
	c.gets++
	return c.Tx.Get(key)
}

func (c costTx) Scan(lo, hi []byte, fn func(key, val []byte) bool) error {
	c.scans++
	return c.Tx.Scan(lo, hi, fn)
}

func newCostWorld(tb testing.TB, history bool, agents, authors int) *costWorld {
	w := &costWorld{tb: tb, machine: NewMachine(1), dir: tb.TempDir()}
	w.reopen()
	tb.Cleanup(func() { w.must(w.db.Close()) })
	w.apply(Item{Internal: &RaiseVersion{Version: meta.ClusterV4}})
	w.apply(Item{Internal: &InitDrive{Drive: 1, Name: "d"}})
	for i := range agents {
		facts := meta.TokenFacts{Labels: map[string]string{meta.LabelAuthor: fmt.Sprint("sandbox/", i%authors)}}
		open := meta.Open{Nonce: [16]byte{1, byte(i)}, Capability: meta.Capability{Drive: 1, Path: "/", Facts: facts}}
		s := w.apply(Item{Internal: &OpenSession{Open: open}}).(*meta.SessionResult)
		group, err := FirstGroup(w.apply(Item{Internal: &AllocGroups{Session: s.Session, N: 1}}))
		w.must(err)
		w.agents = append(w.agents, &costAgent{session: s, lastIno: meta.Ino(group << meta.SlotBits)})
	}
	if history {
		w.apply(Item{Internal: &SetHistory{Drive: 1, Keep: int64(time.Hour)}})
	}
	return w
}

// reopen leaves all keys in Badger's tables, and none in the store's buffer or cache.
func (w *costWorld) reopen() {
	if w.db != nil {
		w.must(w.db.Close())
	}
	db, err := kvstore.Open(kvstore.Options{Dir: w.dir, Log: slog.New(slog.DiscardHandler)})
	w.must(err)
	w.db = db
}

func (w *costWorld) must(err error) {
	if err != nil {
		w.tb.Helper()
		w.tb.Fatal(err)
	}
}

func (w *costWorld) now() int64 { return 18e17 + int64(w.index)*int64(time.Millisecond) }

func (w *costWorld) apply(item Item) meta.Result {
	res, err := w.try(item)
	w.must(err)
	return res
}

func (w *costWorld) try(item Item) (meta.Result, error) {
	w.index++
	tx, err := w.db.Begin()
	w.must(err)
	defer tx.Discard()
	encoded, err := w.machine.ApplyChecked(costTx{tx, &w.cost}, w.index, 1, EncodeEntry(nil, &Entry{Now: w.now(), Items: []Item{item}}))
	w.must(err)
	w.keys, w.bytes = w.keys+tx.Len(), w.bytes+tx.Bytes()
	w.must(tx.Commit(w.index, 1))
	out, err := DecodeOutcomes(encoded)
	w.must(err)
	return out.List[0].Unpack()
}

// call executes an operation in an entry of its own.
func (w *costWorld) call(a *costAgent, op meta.Op) meta.Result {
	a.lastOp++
	return w.apply(Item{Session: a.session.Session, Epoch: 1, ID: a.lastOp, Acked: []meta.OpID{a.lastOp - 1}, Op: op})
}

func (w *costWorld) create(a *costAgent, dir meta.Ino, name string, mode uint32) meta.Ino {
	return w.call(a, &meta.Make{Parent: dir, Name: name, Mode: mode}).(*meta.EntryResult).Attr.Ino
}

// logNew adds a directory, or a file with data, to the agent's log.
func (w *costWorld) logNew(a *costAgent, dir meta.Ino, name, data string) meta.Ino {
	a.lastIno++
	ops := []meta.Op{&meta.Make{Parent: dir, Name: name, Mode: meta.ModeDir | 0o755, Ino: a.lastIno}}
	if data != "" {
		ops = []meta.Op{
			&meta.Make{Parent: dir, Name: name, Mode: meta.ModeRegular | 0o600, Ino: a.lastIno}, inline(a.lastIno, 0, data),
			&meta.SetAttr{Ino: a.lastIno, Set: meta.SetMode, Mode: 0o644},
		}
	}
	for _, op := range ops {
		a.log = append(a.log, meta.LogRecord{Now: w.now(), Op: op})
	}
	return a.lastIno
}

func (w *costWorld) flush(a *costAgent) {
	a.session = w.apply(Item{Session: a.session.Session, Epoch: 1, First: a.session.LastLogSeq + 1, Records: a.log}).(*meta.SessionResult)
	a.log = nil
}

// untar returns a function that adds a file. A directory has 10, and an entry 64.
func (w *costWorld) untar() func(n int) {
	a, data := w.agents[0], strings.Repeat("y", 2000)
	top := w.logNew(a, w.logNew(a, meta.RootIno, "tree", ""), "src", "")
	var above, dir meta.Ino
	return func(n int) {
		if n%100 == 0 {
			above = w.logNew(a, top, fmt.Sprint("module", n), "")
		}
		if n%10 == 0 {
			dir = w.logNew(a, above, fmt.Sprint("package", n), "")
		}
		w.logNew(a, dir, fmt.Sprint("file", n, ".go"), data)
		if n%64 == 63 {
			w.flush(a)
		}
	}
}

// fleet returns a function that makes the changes of a step of the benchmark "fleet".
func (w *costWorld) fleet() func(n int) {
	mkdir := func(dir meta.Ino, name string) meta.Ino { return w.create(w.agents[0], dir, name, meta.ModeDir|0o755) }
	root := mkdir(mkdir(meta.RootIno, "bench"), "fleet")
	status, queue, done, work := mkdir(root, "status"), mkdir(root, "queue"), mkdir(root, "done"), mkdir(root, "work")
	log, data := w.create(w.agents[0], root, "log", meta.ModeRegular), strings.Repeat("y", 2000)
	var own []meta.Ino
	for i := range w.agents {
		own = append(own, mkdir(work, fmt.Sprint(i)))
	}
	return func(n int) {
		i := n % len(w.agents)
		a, name, task := w.agents[i], fmt.Sprint(i), fmt.Sprint(i, "-", n)
		for k := range 3 {
			w.logNew(a, own[i], fmt.Sprint(n, "-", k), data)
		}
		w.flush(a)
		w.call(a, inline(log, uint64(n)*100, data[:100]))
		w.call(a, inline(w.create(a, status, "."+name, meta.ModeRegular), 0, task))
		w.call(a, &meta.Rename{OldParent: status, OldName: "." + name, NewParent: status, NewName: name})
		w.call(a, inline(w.create(a, queue, task, meta.ModeRegular), 0, "task"))
		w.call(w.agents[(i+1)%len(w.agents)], &meta.Rename{OldParent: queue, OldName: task, NewParent: done, NewName: task})
	}
}

var costWorkloads = []struct {
	name            string
	agents, authors int
	start           func(*costWorld) func(n int)
}{
	{"file", 1, 1, (*costWorld).untar},
	{"step", 64, 1, (*costWorld).fleet},
	{"step of 64 authors", 64, 64, (*costWorld).fleet},
}

// A history adds a part of a key to the three of a new file, and needs no scan to find a path. Its
// bytes count too, because the store flushes and compacts every version of a page.
func TestHistoryCost(t *testing.T) {
	const count = 128
	limits := map[string]struct{ keys, bytes, scans float64 }{
		"file": {0.4, 160, 0.01}, "step": {35, 4500, 0.1}, "step of 64 authors": {48, 8000, 0.1},
	}
	for _, workload := range costWorkloads {
		measure := func(history, cached bool) (cost, uint64) {
			w := newCostWorld(t, history, workload.agents, workload.authors)
			if !cached {
				w.machine = &Machine{Group: 1}
			}
			run := workload.start(w)
			w.cost = cost{}
			for n := range count {
				run(n)
			}
			digests := w.db.Digests()
			return w.cost, digests[len(digests)-1].Sum
		}
		without, _ := measure(false, true)
		with, digest := measure(true, true)
		keys, bytes, scans := float64(with.keys-without.keys)/count, float64(with.bytes-without.bytes)/count, float64(with.scans-without.scans)/count
		if limit := limits[workload.name]; keys > limit.keys || bytes > limit.bytes || scans > limit.scans {
			t.Errorf("a history adds %.2f keys, %.0f bytes and %.2f scans to a %s, want at most %+v", keys, bytes, scans, workload.name, limit)
		}
		if _, uncached := measure(true, false); uncached != digest {
			t.Errorf("the state after a %s depends on the cache", workload.name)
		}
	}
}

func processorTime(tb testing.TB) time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		tb.Fatal(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func BenchmarkHistoryCost(b *testing.B) {
	for _, workload := range costWorkloads {
		for _, history := range []bool{false, true} {
			b.Run(fmt.Sprint(workload.name, "/history=", history), func(b *testing.B) {
				w := newCostWorld(b, history, workload.agents, workload.authors)
				run := workload.start(w)
				runtime.GC()
				w.cost = cost{}
				start, n := processorTime(b), 0
				for ; b.Loop(); n++ {
					run(n)
				}
				used := int((processorTime(b) - start).Microseconds())
				for unit, total := range map[string]int{"cpu-µs": used, "keys": w.keys, "bytes": w.bytes, "gets": w.gets, "scans": w.scans} {
					b.ReportMetric(float64(total)/float64(n), unit+"/op")
				}
			})
		}
	}
}
