package sim

import (
	"maps"
	"math/rand/v2"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/replication/writelog"

	client_core "agentdrive/fuseclient/core"
)

// loggedPlan lets clients sync what their stream no longer carries, and then ends their sessions.
func loggedPlan(p *Plan, rng *rand.Rand) {
	p.Leases, p.writeLogs = true, p.version() >= meta.GateMountWriteLogs
	if rng.IntN(3) == 0 {
		fillPlan(p, rng, mixes[rng.IntN(3)])
	}
	add := func(at int64, k Kind, c int, a, b uint32, d int64) {
		p.Steps = append(p.Steps, Step{At: at, Kind: k, Client: c, A: a, B: b, C: rng.Uint32() | 1, D: d})
	}
	for at := 300 * ms; at < planTime-1500*ms; at += span(rng, 1500*ms, 3*s) {
		for c := range p.Clients {
			add(at, Create, c, 0, uint32(c), 0)
			add(at+300*ms, Open, c, rng.Uint32(), 0, 0)
			add(at+300*ms, Write, c, 0, rng.Uint32(), 0)
			add(at+span(rng, 1200*ms, 1500*ms), Lookup, c, 0, rng.Uint32N(uint32(p.Clients)), 0)
			if rng.IntN(3) == 0 {
				continue
			}
			for range 12 {
				add(at+span(rng, 500*ms, 1200*ms), pickKind(rng, loggedWork), c, rng.Uint32N(2), rng.Uint32(), 0)
			}
			add(at+span(rng, 600*ms, 900*ms), Partition, c, allNodes, 0, span(rng, 300*ms, 2500*ms))
			if rng.IntN(3) == 0 {
				add(at+span(rng, 500*ms, 800*ms), LoseEntry, c, 0, rng.Uint32(), 0)
			}
			for range rng.IntN(3) {
				add(at+span(rng, 700*ms, 1500*ms), pickKind(rng, loggedFaults), c, rng.Uint32(), 0, span(rng, 100*ms, 2*s))
			}
		}
	}
	sortSteps(p.Steps)
}

var (
	loggedWork   = []weighted{{Write, 4}, {WriteSync, 8}, {Fsync, 6}, {Create, 1}, {Open, 1}, {Rename, 1}, {Unlink, 1}, {Truncate, 1}}
	loggedFaults = []weighted{{Kill, 3}, {EndSession, 2}, {Elect, 3}, {PauseClient, 1}, {BlocksDown, 1}}
)

// logMembers store every write log.
var logMembers = []chunk.ServerID{1, 2}

// storedLog is what the members have of a session's write logs.
type storedLog struct {
	records [2]map[chunk.LogPosition][]byte // frames; nil for a marker
	synced  uint64                          // the last record that its client was told is stored
}

func (b *blockStore) logOf(session meta.SessionID) *storedLog {
	if b.logs[session] == nil {
		b.logs[session] = &storedLog{records: [2]map[chunk.LogPosition][]byte{{}, {}}}
	}
	return b.logs[session]
}

// put reports whether a member has taken a record.
func (l *storedLog) put(member int, p chunk.LogPosition, frame []byte) bool {
	_, sealed := l.records[member][chunk.LogSeal]
	_, hasPrevious := l.records[member][p-1]
	if chunk.CheckAppend(p, sealed, hasPrevious) != nil {
		return false
	}
	l.records[member][p] = frame
	return true
}

// mountLog is the model of the file of that name in fuseclient, for one session.
type mountLog struct {
	c       *client
	session meta.SessionID
	writer  writelog.Writer
}

// appendToLog carries out an effect. A member may store the record after the client has given up.
func (c *client) appendToLog(ef client_core.AppendWriteLog) {
	l, b := c.log, c.w.blocks
	frame, log, copies := meta.EncodeFrame(nil, ef.Log), b.logOf(ef.Session), 0
	last := ef.Log.First + uint64(len(ef.Log.Records)) - 1
	isOpen := l != nil && l.session == ef.Session && l.writer.Phase() == writelog.Open
	if isOpen {
		l.writer.Add(writelog.Change{Len: uint64(len(frame)), Data: frame})
		record, _ := l.writer.BeginAppend()
		for member := range record.Members {
			delay := span(c.rng, 0, 3*ms)
			if c.rng.IntN(24) == 0 {
				delay = span(c.rng, 0, 2*s)
			}
			c.w.after(delay, func() {
				if !b.down && log.put(member, record.Position, frame) {
					copies++
				}
			})
		}
	}
	c.later(span(c.rng, 2500*us, 20*ms), func() {
		stored := copies == len(logMembers)
		c.w.note("%s appends records %d to %d to its write log: %v", c.name, ef.Log.First, last, stored)
		if isOpen {
			l.writer.EndAppend(stored)
		}
		if stored {
			log.synced = last
		}
		c.post(client_core.WriteLogAppended{Session: ef.Session, Stored: stored})
	})
}

// maintain opens, folds and now and then closes the log, until the session ends.
func (l *mountLog) maintain() {
	c, w := l.c, &l.writer
	again := func() { c.later(span(c.rng, 20*ms, 400*ms), func() { c.daemon(l.maintain) }) }
	if c.w.ending || c.rng.IntN(12) == 0 {
		w.Close()
	}
	switch {
	case c.session != l.session || c.kernel.closing:
	case w.Phase() != writelog.Closed:
		fold := w.BeginFlush()
		c.kernel.issue(client_core.SyncLog{}, func(a client_core.Answer) {
			if a.Err != nil || c.session != l.session {
				return
			}
			l.update(writelog.Descriptor{Folded: fold.Position}, func(answered bool) {
				if answered {
					w.EndFold(fold)
				}
				again()
			})
		})
	case !c.w.ending:
		to, log := writelog.Descriptor{Folded: w.BeginOpen(), Members: logMembers}, c.w.blocks.logOf(l.session)
		if !log.put(0, to.Folded, nil) || !log.put(1, to.Folded, nil) {
			to.Members = nil
		}
		l.update(to, func(answered bool) {
			w.EndOpen(to.Members, answered)
			again()
		})
	}
}

// update advances the descriptor. The call may take effect after the client has given up.
func (l *mountLog) update(to writelog.Descriptor, then func(answered bool)) {
	w, answered := l.c.w, false
	w.after(span(l.c.rng, 0, 30*ms), func() {
		if g := w.raft.leaderTerm; g != nil && g.node.up {
			g.node.submitThen(&state.WriteLog{Session: l.session, Descriptor: to}, func(err error) { answered = err == nil })
		}
	})
	l.c.later(span(l.c.rng, 20*ms, 300*ms), func() { then(answered) })
}

// recoverLog carries out core.RecoverLog. It seals and reads one member, and starts over after a
// failure. As in the server, an attempt goes on beyond its term.
func (n *node) recoverLog(session meta.SessionID, term *leaderTerm) {
	n.later(n.work(), func() {
		log, err := state.WriteLogOf(n.mem.View(), theDrive, session)
		if err != nil || n.coreTerm != term {
			return
		}
		orRetry := func(next func()) func(error) {
			return func(err error) {
				if err == nil {
					next()
				} else if errs.Is(err, errs.Invalid) {
					n.w.fail("%s gives up the write log of session %d: %v", n.name, session, err)
				} else if n.w.oracle.live(session) {
					n.later(100*ms, func() { n.recoverLog(session, term) })
				}
			}
		}
		end := func() { n.submitThen(&state.CloseSession{Session: session}, orRetry(func() {})) }
		if !log.IsOpen() {
			end()
			return
		}
		var replay func(frames []*meta.Log)
		replay = func(frames []*meta.Log) {
			if len(frames) == 0 || n.w.rule == endWithoutReplay {
				n.submitThen(&state.WriteLog{Session: session, Descriptor: writelog.Descriptor{Folded: log.Folded.NextLog()}}, orRetry(end))
				return
			}
			n.w.oracle.stats.replayed++
			n.post(core.ReplayLog{Token: n.expect(orRetry(func() { replay(frames[1:]) })), Session: session, Log: frames[0]})
		}
		n.w.blocks.whenUp(func() {
			frames := n.sealAndRead(&log)
			n.later(n.work(), func() { replay(frames) })
		})
	})
}

func (n *node) sealAndRead(log *state.WriteLog) (frames []*meta.Log) {
	stored, member := n.w.blocks.logOf(log.Session), n.rng.IntN(len(logMembers))
	if n.w.rule != replayWithoutSeal {
		stored.put(member, chunk.LogSeal, nil)
	}
	end, err := log.End(slices.Collect(maps.Keys(stored.records[member])))
	n.w.note("%s seals the write log of session %d, from %v to %v", n.name, log.Session, log.Folded, end)
	for p := log.Folded + 1; p <= end && err == nil; p++ {
		var f meta.Frame
		if f, err = meta.DecodeFrame(stored.records[member][p]); err == nil {
			frames = append(frames, f.(*meta.Log))
		}
	}
	if err != nil {
		n.w.fail("the write log of session %d: %v", log.Session, err)
	}
	return frames
}

// checkWriteLogs finds synced records that are lost, also if no application has missed them.
func (w *world) checkWriteLogs() {
	for _, session := range slices.Sorted(maps.Keys(w.blocks.logs)) {
		if synced, applied := w.blocks.logs[session].synced, w.oracle.logged[session]; applied < synced {
			w.fail("session %d has synced %d records, and %d are in the log (C12)", session, synced, applied)
		}
	}
}
