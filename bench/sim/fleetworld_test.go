package sim

import (
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"

	client_core "agentdrive/fuseclient/core"
)

// The delays of a fleet are those of a local network. Nothing waits for a processor.
const (
	fuseDelay    = 20 * us // between a program and its daemon
	linkDelay    = 100 * us
	readDelay    = 20 * us
	confirmDelay = 2 * linkDelay
	commitDelay  = 1 * ms // of a Raft entry or a block
)

type fleetConfig struct {
	mounts int
	guests bool   // the mounts are untrusted, and their kernels lack INC_EPOCH
	broken string // one of core.Breaks

	leaseless int          // so many of the mounts, the last ones, take no leases, like the REST API
	fill      func(*fleet) // fills the drive before the mounts start
}

// fleet is one leader and many mounts, with the default limits and timeouts. It has no faults
// and no oracle.
type fleet struct {
	fleetConfig
	t       *testing.T
	w       *world // only its clock and event queue
	leader  *core.Server
	replica *node // only its state
	timer   uint64
	mounts  []*fleetMount // the one at i has stream i+1

	programs int            // that have not ended
	claims   int            // of tasks
	blocks   uint64         // ids given out
	requests map[string]int // of all kernels, by type
}

func newFleet(t *testing.T, cfg fleetConfig) *fleet {
	w := &world{plan: &Plan{Seed: 1}, hash: fnv.New64a()}
	f := &fleet{
		fleetConfig: cfg, t: t, w: w, requests: map[string]int{},
		leader:  core.New(core.Config{Break: cfg.broken}),
		replica: &node{w: w, mem: kv.NewMem(), machine: state.Machine{Group: 1}},
	}
	f.apply(&state.Entry{Items: []state.Item{{Internal: &state.RaiseVersion{Version: meta.MaxClusterVersion}}}})
	f.apply(&state.Entry{Items: []state.Item{{Internal: &state.InitDrive{Drive: theDrive, Name: "fleet"}}}})
	if cfg.fill != nil {
		cfg.fill(f)
	}
	f.post(core.VersionCommitted{Version: meta.MaxClusterVersion})
	f.post(core.BecameLeader{Term: 1})
	for id := range cfg.mounts {
		m := &fleetMount{f: f, id: id, rng: w.rand(fmt.Sprint("agent ", id)), vfs: newVFS()}
		m.core = client_core.New(client_core.Config{
			Group: 1, IncEpoch: !cfg.guests, NewBlockID: f.newBlockID, NoLeases: id >= cfg.mounts-cfg.leaseless,
			Open: meta.Open{Capability: meta.Capability{Drive: theDrive, Path: "/"}},
		})
		f.mounts = append(f.mounts, m)
		m.post(client_core.ClusterVersion{Version: meta.MaxClusterVersion})
	}
	return f
}

func (f *fleet) newBlockID() (id chunk.BlockID) {
	f.blocks++
	binary.BigEndian.PutUint64(id[:], f.blocks)
	return id
}

func (f *fleet) runFor(d int64) {
	for end := f.w.now + d; f.w.now < end; {
		f.w.steps = 0 // maxEvents bounds each millisecond
		f.w.rest(min(1*ms, end-f.w.now))
		if f.w.failure != nil {
			f.t.Fatal(f.w.failure)
		}
	}
}

func (f *fleet) awaitPrograms() {
	for end := f.w.now + patience; f.programs > 0; f.runFor(1 * ms) {
		if f.w.now > end {
			f.t.Fatalf("%d programs do not end", f.programs)
		}
	}
}

func (f *fleet) requestsPer(steps float64) string {
	var list []string
	for _, name := range slices.Sorted(maps.Keys(f.requests)) {
		list = append(list, fmt.Sprintf("%.1f %s", float64(f.requests[name])/steps, name[strings.Index(name, ".")+1:]))
	}
	return strings.Join(list, ", ")
}

func (f *fleet) wall() int64 { return f.w.now + 10*s }

func (f *fleet) apply(e *state.Entry) []meta.Outcome {
	n := f.replica
	e.Now = f.wall()
	n.applied++
	out, err := state.DecodeOutcomes(f.w.rule.apply(&n.machine, n.mem, n.applied, entry{1, state.EncodeEntry(nil, e)}))
	if err != nil {
		f.t.Fatal(err)
	}
	return out.List
}

// carry delivers a copy of a frame at the other end of a stream.
func (f *fleet) carry(frame meta.Frame, deliver func(meta.Frame)) {
	copied, err := meta.DecodeFrame(meta.EncodeFrame(nil, frame))
	if err != nil {
		f.w.fail("a frame cannot be read back: %v", err)
	}
	f.w.after(linkDelay, func() { deliver(copied) })
}

// post hands an event to the leader's core and carries out its effects.
func (f *fleet) post(ev core.Event) {
	w, n := f.w, f.replica
	answer := func(d int64, ev core.Event) { w.after(d, func() { f.post(ev) }) }
	for _, ef := range f.leader.Step(core.Time(w.now), ev) {
		switch ef := ef.(type) {
		case core.Send:
			switch frame := ef.Frame.(type) {
			case *meta.Welcome:
				frame.Now = f.wall()
			case *meta.Renewed:
				frame.Now = f.wall()
			}
			m := f.mounts[ef.Stream-1]
			f.carry(ef.Frame, func(frame meta.Frame) { m.post(client_core.FrameIn{Stream: m.stream, Frame: frame}) })
		case core.Propose:
			w.after(commitDelay, func() { f.post(core.Applied{Token: ef.Token, Outcomes: f.apply(ef.Entry)}) })
		case core.Confirm:
			answer(confirmDelay, core.Confirmed{Round: ef.Round})
		case core.Read:
			answer(readDelay, core.ReadDone{Token: ef.Token, Outcome: n.read(ef)})
		case core.ReadTouched:
			set, err := ef.Touches(n.mem.View())
			answer(readDelay, core.Touched{Token: ef.Token, Set: set, Err: err})
		case core.ResolveNames:
			inos, err := state.ResolveNames(n.mem.View(), ef.Drive, ef.Names)
			answer(readDelay, core.NamesResolved{Token: ef.Token, Inos: inos, Err: err})
		case core.FindOrphans:
			answer(readDelay, core.OrphansFound{Orphans: n.orphans(false)})
		case core.Timer:
			f.setTimer(&f.timer, int64(ef.At), func() { f.post(core.Tick{}) })
		case core.HandedOver, core.Notice:
		default:
			w.fail("the leader asks for %#v", ef)
		}
	}
}

// setTimer replaces the timer whose generation is given.
func (f *fleet) setTimer(generation *uint64, at int64, tick func()) {
	*generation++
	mine := *generation
	f.w.at(at, func() {
		if mine == *generation {
			tick()
		}
	})
}

// fleetMount is a client's core, with one program above it.
type fleetMount struct {
	vfs
	f      *fleet
	id     int
	rng    *rand.Rand
	core   *client_core.Client
	stream uint64
	timer  uint64

	suspend, resume func() // the program
	lastRequest     client_core.ReqID
	answer          client_core.Answer // to that request
	steps           int                // finished
}

// call sends a request to the core, and suspends the program until its answer.
func (m *fleetMount) call(op any) client_core.Answer {
	m.f.requests[fmt.Sprintf("%T", op)]++
	m.lastRequest++
	m.f.w.after(fuseDelay, func() { m.post(client_core.Request{ID: m.lastRequest, Op: op}) })
	m.suspend()
	return m.answer
}

// post hands an event to the client's core and carries out its effects. Answers and
// invalidations reach the kernel in their order (rule C4).
func (m *fleetMount) post(ev client_core.Event) {
	f, w, stream := m.f, m.f.w, core.StreamID(m.id+1)
	answer := func(d int64, ev client_core.Event) { w.after(d, func() { m.post(ev) }) }
	for _, ef := range m.core.Step(client_core.Time(w.now), ev) {
		switch ef := ef.(type) {
		case client_core.Connect:
			if m.stream != 0 {
				w.fail("mount %d reconnects", m.id)
			}
			m.stream = ef.Stream
			f.post(core.StreamOpened{
				Stream: stream, RefreshesMaps: true, ReportsUse: true, KeepsProofs: true, AccessLeases: true, ContendedFiles: true, Keyless: f.guests,
			})
			answer(linkDelay, client_core.StreamUp{Stream: ef.Stream})
		case client_core.Send:
			f.carry(ef.Frame, func(frame meta.Frame) { f.post(core.StreamFrame{Stream: stream, Frame: frame}) })
		case client_core.PutBlock:
			answer(commitDelay, client_core.BlockStored{Token: ef.Token, PG: 1, Epoch: 1, Acked: []chunk.ServerID{1, 2, 3}})
		case client_core.Answer:
			w.after(fuseDelay, func() { m.answer = ef; m.resume() })
		case client_core.Invalidate:
			items := slices.Clone(ef.Items)
			w.after(fuseDelay, func() { m.invalidate(items) })
			answer(2*fuseDelay, client_core.Invalidated{Token: ef.Token})
		case client_core.Resize:
			answer(2*fuseDelay, client_core.Resized{Token: ef.Token, Ino: ef.Attr.Ino})
		case client_core.Timer:
			f.setTimer(&m.timer, int64(ef.At), func() { m.post(client_core.Tick{}) })
		}
	}
}
