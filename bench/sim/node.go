package sim

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"strings"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

const (
	theDrive  = meta.DriveID(1)
	serverTTL = core.Time(1500 * ms)
)

// node is a metadata server: the adapter around one core and one replica of
// the state. A crash loses the core and keeps the state.
type node struct {
	w    *world
	id   int
	name string
	rng  *rand.Rand

	up          bool
	incarnation int // grows with each crash; events of an older one are dropped
	isolated    bool
	paused      bool
	behind      int64        // time spent on applying since the replica was last up to date
	deaf        bool         // does not hear that it is deposed
	inbox       []core.Event // while paused
	core        *core.Server
	ended       *core.EndedTerm         // the last that it has led
	conns       map[core.StreamID]*conn // look-up only
	lastConn    core.StreamID
	timer       uint64                     // generation
	submits     map[core.Token]func(error) // of administrators, without an answer

	machine    state.Machine
	mem        *kv.Mem
	applied    uint64
	applying   bool
	waiters    []waiter
	leaderTerm *leaderTerm // in which the replica considers itself the leader
	coreTerm   *leaderTerm // in which the core does: it hears later
	lastNow    int64
	clockError int64
}

// waiter waits until index is applied.
type waiter struct {
	index uint64
	fn    func()
}

func newNode(w *world, id int) *node {
	n := &node{w: w, id: id, name: fmt.Sprintf("n%d", id), rng: w.rand(fmt.Sprintf("node %d", id)), up: true, mem: kv.NewMem()}
	n.clockError = span(n.rng, -50*ms, 50*ms) + 10*s
	n.machine.Group = 1
	n.boot()
	return n
}

func (n *node) boot() {
	cfg := core.Config{TTL: serverTTL, Reclaim: 1 + n.rng.IntN(16), MaxInFlight: 1 + n.rng.IntN(6), Break: n.w.rule.server()}
	cfg.LogBudget = cfg.Reclaim // as small, so that sessions with time slices get windows
	if rng := n.w.rand("crowded"); rng.IntN(4) == 0 {
		cfg.MaxLeases = 2 + rng.IntN(8)
		cfg.MaxGroupLeases = 2 * cfg.MaxLeases * rng.IntN(2)
	}
	cfg.BlanketAfter = 1 + n.w.rand("blanket after").IntN(4)
	n.core, n.ended = core.New(cfg), nil
	n.core.Step(core.Time(n.w.now), core.VersionCommitted{Version: n.w.plan.version()})
	n.conns, n.submits = map[core.StreamID]*conn{}, map[core.Token]func(error){}
	n.wake()
}

// post hands an event to the core and carries out what it asks for.
func (n *node) post(ev core.Event) {
	if !n.up {
		return
	}
	if n.paused {
		n.inbox = append(n.inbox, ev)
		return
	}
	switch ev := ev.(type) {
	case core.BecameLeader:
		n.coreTerm = n.w.raft.leaderTerms[ev.Term]
	case core.LostLeadership:
		n.coreTerm = nil
	}
	for _, ef := range n.core.Step(core.Time(n.w.now), ev) {
		n.do(ef)
	}
	if ended := n.core.TakeEndedTerm(); ended != nil {
		n.ended = ended
	}
	if err := n.core.CheckInvariants(); err != nil {
		n.w.fail("%s: %v", n.name, err)
	}
}

// wall is the node's wall clock, never backwards.
func (n *node) wall() int64 {
	n.lastNow = max(n.lastNow, n.w.now+n.clockError)
	return n.lastNow
}

func (n *node) do(ef core.Effect) {
	w := n.w
	switch ef := ef.(type) {
	case core.Send:
		switch f := ef.Frame.(type) {
		case *meta.NotLeader:
			f.Leader, f.Address = n.knows()
		case *meta.Welcome:
			f.Now = n.wall()
		case *meta.Renewed:
			f.Now = n.wall()
		}
		if k := n.conns[ef.Stream]; k != nil {
			w.net.fromServer(k, ef.Frame)
		} else if w.liar != nil {
			w.liar.deliver(n, ef.Stream, ef.Frame)
		}
	case core.CloseStream:
		if k := n.conns[ef.Stream]; k != nil {
			delete(n.conns, ef.Stream)
			w.net.closeFromServer(k)
		} else if w.liar != nil {
			w.liar.deliver(n, ef.Stream, nil)
		}
	case core.Propose:
		g := n.coreTerm
		if g == nil {
			w.fail("%s proposes without a term", n.name)
			return
		}
		if n.leaderTerm != nil {
			g = n.leaderTerm // the log uses the replica's term, not the core's
		}
		w.raft.propose(g, ef.Token, ef.Entry)
	case core.Confirm:
		n.confirm(ef.Round)
	case core.Read, core.ReadTouched, core.ReadSession, core.Prove, core.FindEnclosing, core.ResolveNames, core.FindOrphans:
		n.later(n.work(), func() {
			ev := n.query(ef)
			n.later(span(n.rng, 0, 2*ms), func() { n.post(ev) })
		})
	case core.Submitted:
		then, waits := n.submits[ef.Token]
		delete(n.submits, ef.Token)
		_, err := ef.Outcome.Unpack()
		if !waits {
			w.fail("%s answers an administrator twice", n.name)
		} else if then != nil {
			n.later(0, func() { then(err) })
		}
	case core.RecoverLog:
		n.recoverLog(ef.Session, n.coreTerm)
	case core.Timer:
		n.timer++
		gen := n.timer
		at := int64(ef.At)
		n.later(max(at-w.now, 0)+span(n.rng, 0, 1*ms), func() {
			if gen == n.timer {
				n.post(core.Tick{})
			}
		})
	case core.Notice:
		n.notice(ef)
	}
}

// query answers an effect that reads the replica.
func (n *node) query(ef core.Effect) core.Event {
	v := n.mem.View()
	switch ef := ef.(type) {
	case core.Read:
		return core.ReadDone{Token: ef.Token, Outcome: n.read(ef)}
	case core.ReadTouched:
		set, err := ef.Touches(v)
		return core.Touched{Token: ef.Token, Set: set, Err: err}
	case core.ReadSession:
		ev := core.SessionRead{Token: ef.Token}
		if _, ev.Result, ev.Err = state.ResumeInfo(v, ef.Session, ef.Epoch, ef.Nonce); ev.Err == nil {
			ev.Replies, ev.Err = state.Replies(v, ef.Session)
		}
		if ev.Err == nil {
			ev.Groups, ev.Err = state.Groups(v, ef.Session)
		}
		return ev
	case core.Prove:
		places, err := state.Locate(v, ef.Drive, ef.Subtree, ef.Inos)
		return core.Proven{Token: ef.Token, Places: places, Err: err}
	case core.FindEnclosing:
		roots, err := state.Enclosing(v, ef.Drive, ef.Roots, ef.Inos)
		return core.EnclosingFound{Token: ef.Token, Drive: ef.Drive, Roots: roots, Err: err}
	case core.ResolveNames:
		inos, err := state.ResolveNames(v, ef.Drive, ef.Names)
		return core.NamesResolved{Token: ef.Token, Inos: inos, Err: err}
	}
	return core.OrphansFound{Orphans: n.orphans(false)}
}

// notice fails the run if the leader takes a correct client for a modified one.
func (n *node) notice(ef core.Notice) {
	n.w.note("%s: %s (session %d)", n.name, ef.Text, ef.Session)
	if n.w.liar != nil && n.w.liar.sessions[ef.Session] {
		return
	}
	for _, text := range []string{"claims inode", "log was refused", "without the right", "were granted to others"} {
		if strings.Contains(ef.Text, text) {
			n.w.fail("%s: %s (session %d)", n.name, ef.Text, ef.Session)
		}
	}
}

// work is how long something takes: little, now and then much.
func (n *node) work() int64 {
	switch x := n.rng.IntN(64); {
	case x < 2:
		return span(n.rng, 50*ms, 400*ms)
	case x < 8:
		return span(n.rng, 5*ms, 60*ms)
	}
	return span(n.rng, 0, 4*ms)
}

// knows tells the leader of the moment, as far as the replica has heard.
func (n *node) knows() (id uint32, name string) {
	if g := n.w.raft.leaderTerm; g != nil && !n.isolated && (g.node == n) == (n.leaderTerm == g) {
		return uint32(g.node.id + 1), g.node.name
	}
	return 0, ""
}

// later is after, void when the process dies.
func (n *node) later(d int64, fn func()) {
	incarnation := n.incarnation
	n.w.after(d, func() {
		if n.incarnation == incarnation {
			fn()
		}
	})
}

// confirm is the read rule as the production adapter keeps it: note the commit
// index, ask the others for their term, wait until it is applied.
func (n *node) confirm(round uint64) {
	if n.w.rule == ReadUnconfirmed {
		n.later(1*ms, func() { n.post(core.Confirmed{Round: round}) })
		return
	}
	g, noted := n.coreTerm, uint64(len(n.w.raft.log))
	n.later(span(n.rng, 500*us, 15*ms), func() {
		if g == nil || g.over || !n.w.raft.leads(n) {
			n.later(span(n.rng, 5*ms, 60*ms), func() {
				n.post(core.Confirmed{Round: round, Err: unknown()})
			})
			return
		}
		n.whenApplied(noted, func() {
			n.later(span(n.rng, 0, 30*ms), func() { n.post(core.Confirmed{Round: round}) })
		})
	})
}

func (n *node) read(ef core.Read) meta.Outcome {
	res, err := state.ReadIn(n.mem.View(), ef.Drive, ef.Subtree, ef.Op)
	if err != nil {
		return meta.Failed(err)
	}
	return meta.Outcome{Result: res}
}

func (n *node) orphans(resolved bool) []core.Orphan {
	v := n.mem.View()
	drives, err := state.GroupDrives(v)
	if err != nil {
		n.w.fail("drives: %v", err)
	}
	var out []core.Orphan
	for _, d := range drives {
		var page []tree.Orphan
		if resolved {
			page, err = d.Space().Orphans(v, 0, 1<<20)
		} else {
			page, err = d.Space().Unresolved(v, tree.Orphan{}, 1<<20)
		}
		if err != nil {
			n.w.fail("orphans: %v", err)
		}
		for _, o := range page {
			if o.Resolved == resolved {
				out = append(out, core.Orphan{Drive: d.ID, Ino: o.Ino, Resolved: resolved, Pins: o.Pins, Dir: o.Dir, Name: o.Name, Above: o.Above})
			}
		}
	}
	return out
}

// wake applies committed entries, one after the other.
func (n *node) wake() {
	if n.applying || !n.up || n.isolated || n.applied >= uint64(len(n.w.raft.log)) {
		return
	}
	n.applying = true
	n.later(100*us+n.applyTime(), func() {
		n.applying = false
		if !n.isolated {
			n.applyNext()
		}
		n.wake()
	})
}

// applyTime is work for one entry. Stalls that add up to most of a session's lifetime are an outage, which
// a plan without faults must not have: the leader could renew no session meanwhile.
func (n *node) applyTime() int64 {
	d := n.work()
	if n.w.calm && n.behind+d > int64(serverTTL)/2 {
		d = min(d, 4*ms)
	}
	n.behind += d
	return d
}

func (n *node) applyNext() {
	n.applied++
	if n.applied == uint64(len(n.w.raft.log)) {
		n.behind = 0
	}
	list := n.w.rule.apply(&n.machine, n.mem, n.applied, n.w.raft.log[n.applied-1])
	n.w.note("%s applies %d", n.name, n.applied)
	if want := n.w.oracle.outcomes[n.applied-1]; !bytes.Equal(list, want) {
		n.w.fail("%s applies entry %d with another outcome than the witness", n.name, n.applied)
	}
	if n.leaderTerm != nil {
		n.leaderTerm.applied(n.applied, list)
	}
	var rest []waiter
	ready := n.waiters
	n.waiters = nil
	for _, x := range ready {
		if x.index <= n.applied {
			x.fn()
		} else {
			rest = append(rest, x)
		}
	}
	n.waiters = append(rest, n.waiters...)
}

func (n *node) whenApplied(index uint64, fn func()) {
	if n.applied >= index {
		fn()
		return
	}
	n.waiters = append(n.waiters, waiter{index, fn})
}

// catchUp waits until a new leader has applied its barrier.
func (n *node) catchUp(index uint64, fn func()) {
	if n.w.rule == LeadBeforeBarrier {
		index = 0
	}
	n.whenApplied(index, func() { n.later(span(n.rng, 0, 20*ms), fn) })
}

// becomeLeader starts the core's term with the state at the barrier.
func (n *node) becomeLeader(g *leaderTerm) {
	if old := n.leaderTerm; old != nil && !old.told {
		n.deaf = false
		n.learnDeposed(old)
	}
	n.leaderTerm = g
	v := n.mem.View()
	sessions, err := state.Sessions(v)
	if err != nil {
		n.w.fail("sessions: %v", err)
	}
	n.w.note("%s leads term %d with %d sessions", n.name, g.term, len(sessions))
	n.post(core.BecameLeader{Term: g.term, Sessions: sessions, Orphans: n.orphans(true), Merges: n.merges(v)})
	if rng := n.w.rand(fmt.Sprint("succession ", g.term)); rng.IntN(2) == 0 {
		n.later(span(rng, 0, 500*ms), n.askFormerLeaders)
	}
}

// askFormerLeaders offers the core what any node knows of the absent sessions, however old that is.
func (n *node) askFormerLeaders() {
	for _, id := range n.core.AbsentSessions(false) {
		for _, former := range n.w.nodes {
			if former.ended == nil {
				continue
			}
			if held, known := former.ended.LeasesOf(id); known {
				n.post(held)
			}
		}
	}
}

// learnDeposed ends the core's term. Pending proposals get an unknown outcome, before
// or after the core hears that it lost the leadership.
func (n *node) learnDeposed(g *leaderTerm) {
	if g.told || n.deaf && n.incarnation == g.incarnation {
		return
	}
	g.told = true
	lost := func() {
		for _, p := range g.waiting {
			p.lost()
		}
		g.waiting = nil
	}
	if n.leaderTerm != g || n.incarnation != g.incarnation {
		return
	}
	before := n.rng.IntN(2) == 0
	if before {
		lost()
	}
	n.leaderTerm = nil
	ev := core.LostLeadership{}
	ev.Leader, ev.Address = n.knows()
	n.w.note("%s learns that term %d is over", n.name, g.term)
	n.post(ev)
	if !before {
		n.later(span(n.rng, 0, 20*ms), lost)
	}
}

// hear ends deafness.
func (n *node) hear() {
	n.deaf = false
	if g := n.leaderTerm; g != nil && g.over {
		n.learnDeposed(g)
	}
}

// accept takes a client's stream.
func (n *node) accept(k *conn) {
	n.lastConn++
	k.server = n.lastConn
	n.conns[k.server] = k
	n.post(core.StreamOpened{
		Stream: k.server, Peer: k.client.name, KeepsProofs: true, AccessLeases: n.w.plan.accessLeases(),
		BlanketLease: n.w.plan.blanket, ContendedFiles: true, Keyless: k.client.keyless,
	})
}

func (n *node) crash() {
	if !n.up {
		return
	}
	n.w.note("crash %s", n.name)
	n.w.oracle.stats.Crashes++
	n.up, n.applying, n.paused, n.deaf = false, false, false, false
	n.incarnation++
	clear(n.submits)
	n.inbox, n.waiters, n.leaderTerm, n.coreTerm = nil, nil, nil, nil
	for _, k := range append([]*conn(nil), n.w.net.conns...) {
		if k.node == n {
			n.w.net.breakConn(k)
		}
	}
}

func (n *node) restart() {
	if n.up {
		return
	}
	n.w.note("restart %s", n.name)
	n.up = true
	n.boot()
	n.w.raft.advance()
}

// isolate cuts the node from the other nodes, not from clients.
func (n *node) isolate(on bool) {
	n.w.note("isolate %s %v", n.name, on)
	n.isolated = on
	if !on {
		n.wake()
		n.w.raft.advance()
	}
}

func (n *node) pause(on bool) {
	if !n.up || n.paused == on {
		return
	}
	n.w.note("pause %s %v", n.name, on)
	n.paused = on
	for !n.paused && len(n.inbox) > 0 {
		ev := n.inbox[0]
		n.inbox = n.inbox[1:]
		n.post(ev)
	}
}
