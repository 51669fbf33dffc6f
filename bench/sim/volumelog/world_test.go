package volumelog

import (
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/replication/writelog"
)

const sectors = 4

// disk has one byte for each sector.
type disk [sectors]byte

func (d *disk) apply(c writelog.Change) {
	clear(d[c.Off : c.Off+c.Len])
	copy(d[c.Off:], c.Data)
}

// session is what the servers keep for one session.
type session struct {
	ended      bool
	descriptor writelog.Descriptor
	stores     [3]map[chunk.LogPosition][]byte // by chunk server
}

func newSession() *session {
	return &session{stores: [3]map[chunk.LogPosition][]byte{{}, {}, {}}}
}

// world has the servers and the scheduler. Tasks are coroutines, of which one runs at a time.
type world struct {
	random  *rand.Rand
	broken  string // the rule that is left out
	tasks   []*task
	running *task
	failure string
	counts  map[string]int

	file     disk
	session  *session // the latest
	holder   *holder  // the latest
	diskLost bool     // since the latest log was opened
}

type task struct {
	resume func() (struct{}, bool)
	yield  func(struct{}) bool
	stop   func()
	alive  func() bool
}

// stopped unwinds a task.
type stopped struct{}

func always() bool { return true }

// spawn starts a task, which is killed when it is no longer alive.
func (w *world) spawn(alive func() bool, run func()) {
	t := &task{alive: alive}
	t.resume, t.stop = iter.Pull(func(yield func(struct{}) bool) {
		defer func() {
			if r := recover(); r != nil && r != (stopped{}) {
				panic(r)
			}
		}()
		t.yield = yield
		run()
	})
	w.tasks = append(w.tasks, t)
}

// pause lets other tasks run.
func (w *world) pause() {
	if !w.running.yield(struct{}{}) {
		panic(stopped{})
	}
}

// delay is a pause that is sometimes long.
func (w *world) delay() {
	w.pause()
	if w.chance(20) {
		for range w.random.IntN(60) {
			w.pause()
		}
	}
}

func (w *world) await(condition func() bool) {
	for !condition() {
		w.pause()
	}
}

func (w *world) chance(oneIn int) bool { return w.random.IntN(oneIn) == 0 }

func (w *world) step() {
	i := w.random.IntN(len(w.tasks))
	w.running = w.tasks[i]
	if !w.running.alive() {
		w.running.stop()
	}
	if _, more := w.running.resume(); !more {
		w.tasks = slices.Delete(w.tasks, i, i+1)
	}
}

// call sends a request, and reports whether it is known to have succeeded. One that the
// caller gives up may still be executed later, or twice.
func (w *world) call(execute func() bool) bool {
	done, ok := false, false
	w.spawn(always, func() {
		w.delay()
		ok = !w.chance(40) && execute()
		done = true
		if w.chance(10) {
			w.delay()
			execute()
		}
	})
	w.await(func() bool { return done || w.chance(60) })
	return ok
}

// store is a chunk server's Append.
func (w *world) store(s *session, server chunk.ServerID, p chunk.LogPosition, record []byte) bool {
	held := s.stores[server]
	sealed := held[chunk.LogSeal] != nil && w.broken != "seal"
	if chunk.CheckAppend(p, sealed, held[p-1] != nil || w.broken == "predecessor") != nil {
		return false
	}
	held[p] = record
	return true
}

// advance commits a writer's update.
func (w *world) advance(s *session, to writelog.Descriptor) bool {
	if s.ended {
		return false
	}
	if w.broken == "update order" && to.Folded.Record() == 0 {
		s.descriptor = to
	}
	s.descriptor.Advance(to)
	return true
}

// openLog is the leader's part of opening a log.
func (w *world) openLog(s *session, start chunk.LogPosition) bool {
	to := writelog.Descriptor{Folded: start}
	if s.descriptor.IsOpen() && s.descriptor.Folded >= start && w.broken != "start once" {
		return w.advance(s, to)
	}
	for _, server := range w.random.Perm(len(s.stores))[:2] {
		if !w.store(s, chunk.ServerID(server), start, writelog.EmptyRecord()) {
			return false
		}
		to.Members = append(to.Members, chunk.ServerID(server))
	}
	if !s.ended && start > s.descriptor.Folded {
		w.diskLost = false
	}
	return w.advance(s, to)
}

// recoverLog is one attempt of a leader. Several may run at once, and each may stop halfway.
func (w *world) recoverLog(s *session) {
	d := s.descriptor
	records, answers := map[chunk.LogPosition][]byte{}, 0
	for _, server := range d.Members {
		if !w.chance(4) && w.call(func() bool { return w.store(s, server, chunk.LogSeal, writelog.EmptyRecord()) }) {
			maps.Copy(records, s.stores[server])
			answers++
		}
	}
	if w.broken == "folded record" && answers > 0 {
		records[d.Folded] = nil
	}
	end, err := d.End(slices.Collect(maps.Keys(records)))
	if err != nil {
		if answers == len(d.Members) && s.descriptor.IsOpen() {
			w.failure = fmt.Sprint("the log cannot be recovered: ", err)
		}
		return
	}
	var changes []writelog.Change
	for p := d.Folded + 1; p <= end && w.broken != "replay"; p++ {
		more, err := writelog.Decode(records[p])
		if err != nil {
			w.failure = err.Error()
		}
		changes = append(changes, more...)
	}
	for _, c := range writelog.Flatten(changes) {
		w.delay()
		if !s.descriptor.IsOpen() || w.chance(20) {
			return
		}
		w.file.apply(c)
		w.counts["replayed changes"]++
	}
	s.descriptor.Members = nil
}

// maintain is the background work of a leader.
func (w *world) maintain() {
	for {
		w.delay()
		s := w.session
		if s.ended && s.descriptor.IsOpen() {
			w.recoverLog(s)
		}
		maps.DeleteFunc(s.stores[w.random.IntN(len(s.stores))], func(p chunk.LogPosition, _ []byte) bool {
			return p < s.descriptor.Folded
		})
	}
}

// nextSession ends the current session, and opens another when the log is recovered.
func (w *world) nextSession() {
	old := w.session
	old.ended = true
	w.await(func() bool { return !old.descriptor.IsOpen() || w.broken == "wait for recovery" })
	w.session = newSession()
	if w.chance(2) { // the sweep
		for _, held := range old.stores {
			clear(held)
		}
	}
}

func (w *world) injectFaults() {
	for {
		w.await(func() bool { return w.chance(30) })
		switch h := w.holder; w.random.IntN(5) {
		case 0: // a server loses its disk
			if !w.diskLost {
				clear(w.session.stores[w.random.IntN(len(w.session.stores))])
			}
			w.diskLost = true
		case 1: // a backup
			if !w.session.descriptor.IsOpen() {
				h.checkSurvivor(w.file, "a backup")
			}
		case 2:
			h.startDaemon()
		case 3:
			w.nextSession()
			if !h.resumeIn(w.session) {
				w.attach()
			}
		case 4: // a steal or a crash: the old holder does not learn of it
			w.nextSession()
			w.attach()
		}
	}
}

func simulate(seed uint64, broken string, counts map[string]int) (failure string) {
	w := &world{random: rand.New(rand.NewPCG(seed, 0)), broken: broken, counts: counts, session: newSession()}
	w.attach()
	w.spawn(always, w.maintain)
	w.spawn(always, w.maintain)
	w.spawn(always, w.injectFaults)
	for i := 0; i < 10_000 && w.failure == ""; i++ {
		w.step()
	}
	for _, t := range w.tasks {
		t.stop()
	}
	return w.failure
}
