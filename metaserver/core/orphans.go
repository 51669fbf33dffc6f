package core

import (
	"math"
	"slices"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// An orphan is an inode without a name. It is deleted when no session pins it (rule S6).
//
// Only the leader knows the pins, so this takes two Raft entries. Applying the unlink leaves
// an unresolved orphan. The leader later resolves it, by proposing the list of sessions that
// pin it. This way an unlink does not have to collect pins before it is proposed, and unlinks
// do not wait for each other.
//
// An orphan can be resolved when its pins are known and can no longer grow: every read and
// proposal that began before it was found has ended, and every session of its drive has reclaimed
// its pins. Proposals count because a scan can find a new file before its creator has the pin.
//
// Every read waits for the entries that were committed before it. So the work on orphans is
// proposed in small steps, one at a time and between reads. Overdue work takes larger steps and
// does not wait for reads, but it still waits for its last step. For example, the undo of a merge leaves
// 200,000 orphans at once. If all were proposed, every commit of the group would wait until they are deleted.

const (
	orphansPerStep        = 128
	orphansPerOverdueStep = 512
	// MaxFoundOrphans is how many orphans of one drive an answer to FindOrphans needs to list. Another scan finds the rest.
	MaxFoundOrphans = 8 * orphansPerOverdueStep
)

// inodeKey identifies an inode within the group.
type inodeKey struct {
	drive meta.DriveID
	ino   meta.Ino
}

type unresolvedOrphan struct {
	inodeKey
	barrier Token // reads and proposals with lower tokens may still pin it
}

// orphanTracker resolves orphans, and removes their pins from the state as they are released.
type orphanTracker struct {
	*env
	proposals   *proposer
	stateReader *stateReader
	sessions    *sessionTable

	scanNeeded   bool // an operation may have made an orphan
	scanInFlight bool
	scanWasFull  bool               // the last scan may have left orphans out
	linked       map[inodeKey]bool  // got a name while the scan was in flight
	unresolved   []unresolvedOrphan // in order of discovery
	discovered   map[inodeKey]bool  // unresolved, or being resolved

	unpins      []state.UnpinOrphans // not proposed yet
	inFlight    int                  // orphans in the ResolveOrphans and UnpinOrphans that have not been applied
	deadline    Time                 // for unresolved and unpins; 0 if both are empty
	pausedUntil Time

	pins      map[inodeKey][]meta.SessionID // of resolved orphans, ascending
	lastNames map[inodeKey]lastName         // of all orphans in discovered and pins
	notices   []unlinkNotice                // roughly in order of time
}

func newOrphanTracker(e *env, proposals *proposer, reader *stateReader, sessions *sessionTable) *orphanTracker {
	return &orphanTracker{
		env: e, proposals: proposals, stateReader: reader, sessions: sessions, scanNeeded: true,
		discovered: map[inodeKey]bool{}, linked: map[inodeKey]bool{}, pins: map[inodeKey][]meta.SessionID{}, lastNames: map[inodeKey]lastName{},
	}
}

// inherit adds the resolved orphans that a new leader finds in the state. The first scan
// finds the unresolved ones.
func (t *orphanTracker) inherit(orphans []Orphan) {
	for _, o := range orphans {
		if o.Resolved && len(o.Pins) > 0 {
			key := inodeKey{o.Drive, o.Ino}
			// An orphan can be resolved twice. A new holder of the blanket lease is then added at the end.
			t.pins[key], t.lastNames[key] = slices.Sorted(slices.Values(o.Pins)), lastNameOf(&o)
		}
	}
}

func (t *orphanTracker) onFound(orphans []Orphan) {
	t.scanInFlight, t.scanWasFull = false, len(orphans) >= MaxFoundOrphans
	for _, o := range orphans {
		key := inodeKey{o.Drive, o.Ino}
		if o.Name == "" && t.linked[key] {
			continue
		}
		if !t.discovered[key] {
			t.discovered[key] = true
			t.lastNames[key] = lastNameOf(&o)
			t.unresolved = append(t.unresolved, unresolvedOrphan{key, t.tokens.last + 1})
			if o.Name == "" {
				t.expedite() // a file from O_TMPFILE can get a name, which outdates the scan
			}
		}
	}
	clear(t.linked)
}

// onLinked forgets a file from O_TMPFILE that has got a name, and so can gain pins again.
func (t *orphanTracker) onLinked(key inodeKey) {
	if t.scanInFlight {
		t.linked[key] = true
	}
	if !t.discovered[key] {
		return
	}
	if i := slices.IndexFunc(t.unresolved, func(o unresolvedOrphan) bool { return o.inodeKey == key }); i >= 0 {
		t.unresolved = slices.Delete(t.unresolved, i, i+1)
		delete(t.discovered, key)
		delete(t.lastNames, key)
	}
}

// yield pauses the work for 5 ms, because a client is waiting and more reads usually follow.
func (t *orphanTracker) yield() { t.pausedUntil = t.now + t.cfg.TTL/3000 }

// pauseEnd returns when the waiting work continues, or 0 if it is not paused. Work that has
// used up half of its time no longer yields.
func (t *orphanTracker) pauseEnd() Time {
	if end := min(t.pausedUntil, t.deadline-t.tickInterval()); end > t.now {
		return end
	}
	return 0
}

// expedite makes the waiting work overdue.
func (t *orphanTracker) expedite() { t.deadline = -1 }

// advance proposes the next step of the work, and scans for new orphans when it is done.
func (t *orphanTracker) advance() {
	if t.deadline == 0 {
		t.deadline = t.now + 2*t.tickInterval()
	}
	overdue := t.now >= t.deadline
	switch {
	case overdue && t.inFlight < orphansPerOverdueStep:
		t.proposeUnpins(orphansPerOverdueStep)
		t.proposeResolves(orphansPerOverdueStep)
	case t.inFlight == 0 && t.pauseEnd() == 0:
		t.proposeResolves(orphansPerStep - t.proposeUnpins(orphansPerStep))
	}
	done := len(t.unresolved) == 0 && len(t.unpins) == 0
	if done {
		t.deadline = 0
		t.scanNeeded, t.scanWasFull = t.scanNeeded || t.scanWasFull, false
	}
	if t.scanNeeded && !t.scanInFlight && (done || overdue) {
		t.scanNeeded, t.scanInFlight = false, true
		t.emit(FindOrphans{})
	}
}

// proposeUnpins proposes up to limit of the queued unpins, and returns their number.
func (t *orphanTracker) proposeUnpins(limit int) (proposed int) {
	for len(t.unpins) > 0 && proposed < limit {
		next := &t.unpins[0]
		n := min(len(next.Inos), limit-proposed)
		t.proposals.addInternal(&state.UnpinOrphans{Session: next.Session, Inos: next.Inos[:n:n]})
		proposed += n
		t.inFlight += n
		next.Inos = next.Inos[n:]
		if len(next.Inos) == 0 {
			t.unpins = t.unpins[1:]
		}
	}
	return proposed
}

// proposeResolves proposes the pins of the orphans that can be resolved, up to limit for
// each drive.
func (t *orphanTracker) proposeResolves(limit int) {
	if len(t.unresolved) == 0 || limit == 0 {
		return
	}
	oldest := t.stateReader.oldestInFlight()
	for token := range t.proposals.inFlight { // the order does not matter
		oldest = min(oldest, token)
	}
	later := t.unresolved[:0]
	batches := map[meta.DriveID]*state.ResolveOrphans{}
	for _, o := range t.unresolved {
		batch := batches[o.drive]
		if batch != nil && len(batch.Orphans) >= limit || o.barrier > oldest || !t.allPinsKnown(o.drive) {
			later = append(later, o)
			continue
		}
		if batch == nil {
			batch = &state.ResolveOrphans{Drive: o.drive}
			batches[o.drive] = batch
			t.proposals.addInternal(batch) // it is not proposed before the end of the step
		}
		batch.Orphans = append(batch.Orphans, state.OrphanPins{Ino: o.ino, Pins: t.pinningSessions(o.inodeKey)})
		t.inFlight++
	}
	t.unresolved = later
}

func (t *orphanTracker) sessionsOf(drive meta.DriveID) sessionList {
	if d := t.sessions.drives[drive]; d != nil {
		return d.sessions
	}
	return nil
}

func (t *orphanTracker) allPinsKnown(drive meta.DriveID) bool {
	return !slices.ContainsFunc(t.sessionsOf(drive), func(se *session) bool { return !se.reclaimed })
}

// pinningSessions returns the sessions that pin an inode, ascending.
func (t *orphanTracker) pinningSessions(key inodeKey) (ids []meta.SessionID) {
	for _, se := range t.sessionsOf(key.drive) {
		if se.mayPin(key.ino) {
			ids = append(ids, se.ID)
		}
	}
	return ids
}

// orphansResolved records the pins that are now in the state, and removes those that were
// released while the entry was in flight.
func (t *orphanTracker) orphansResolved(op *state.ResolveOrphans) {
	t.inFlight -= len(op.Orphans)
	for _, se := range t.sessionsOf(op.Drive) {
		if se.reclaimed && se.hasBlanket() {
			t.pinUnderBlanket(se, orphansPinnedBy(op, se.ID))
		}
	}
	for _, o := range op.Orphans {
		key := inodeKey{op.Drive, o.Ino}
		delete(t.discovered, key)
		var pinning []meta.SessionID
		for _, id := range o.Pins {
			switch se := t.sessions.byID[id]; {
			case se == nil: // the end of the session removes its pins from the state
			case se.reclaimed && !se.pins.has(o.Ino):
				t.queueUnpin(id, []meta.Ino{o.Ino})
			default:
				pinning = append(pinning, id)
			}
		}
		if len(pinning) == 0 {
			delete(t.lastNames, key)
			continue
		}
		t.pins[key] = pinning
		t.scheduleNotice(key)
	}
}

func orphansPinnedBy(op *state.ResolveOrphans, id meta.SessionID) (inos []meta.Ino) {
	for _, o := range op.Orphans {
		if slices.Contains(o.Pins, id) {
			inos = append(inos, o.Ino)
		}
	}
	return inos
}

// resolveFailed lets the next scan find the orphans again.
func (t *orphanTracker) resolveFailed(op *state.ResolveOrphans) {
	t.inFlight -= len(op.Orphans)
	for _, o := range op.Orphans {
		delete(t.discovered, inodeKey{op.Drive, o.Ino})
	}
	t.scanNeeded = true
}

func (t *orphanTracker) onUnpin(se *session, f *meta.Unpin) {
	var unpinned []meta.Ino
	for _, pin := range f.Pins {
		if se.pins.remove(pin) && t.unpin(inodeKey{se.Drive, pin.Ino}, se.ID) {
			unpinned = append(unpinned, pin.Ino)
		}
	}
	t.queueUnpin(se.ID, unpinned)
}

// unpin removes a session from the pins of a resolved orphan, and reports whether it was
// among them. The caller must then remove it from the state too.
func (t *orphanTracker) unpin(key inodeKey, id meta.SessionID) bool {
	ids := t.pins[key]
	i, found := slices.BinarySearch(ids, id)
	if found && len(ids) == 1 {
		delete(t.pins, key)
		delete(t.lastNames, key)
	} else if found {
		t.pins[key] = slices.Concat(ids[:i], ids[i+1:]) // a copy: the list may belong to an event
	}
	return found
}

func (t *orphanTracker) queueUnpin(id meta.SessionID, inos []meta.Ino) {
	if len(inos) > 0 {
		t.unpins = append(t.unpins, state.UnpinOrphans{Session: id, Inos: inos})
	}
}

func (t *orphanTracker) unpinApplied(op *state.UnpinOrphans) { t.inFlight -= len(op.Inos) }

// flushUnpins proposes all queued unpins, and reports whether any for the drive has not been
// applied yet.
func (t *orphanTracker) flushUnpins(drive meta.DriveID) bool {
	t.proposeUnpins(math.MaxInt)
	return slices.ContainsFunc(t.proposals.unfinished(), func(p proposal) bool {
		op, ok := p.item.Internal.(*state.UnpinOrphans)
		return ok && t.sessions.byID[op.Session] != nil && t.sessions.byID[op.Session].Drive == drive
	})
}

// dropSession removes the pins of an ended session. Its CloseSession did so in the state.
func (t *orphanTracker) dropSession(id meta.SessionID) {
	for key := range t.pins { // the order does not matter
		t.unpin(key, id)
	}
}

// reconcilePins removes the pins that the state has for a session and that it has not
// reclaimed. For the others it repeats the unlink notice, which the client may have missed.
func (t *orphanTracker) reconcilePins(se *session) {
	var stored, unpinned []meta.Ino
	for key, ids := range t.pins {
		if _, found := slices.BinarySearch(ids, se.ID); found {
			stored = append(stored, key.ino)
		}
	}
	slices.Sort(stored)
	if se.hasBlanket() {
		t.pinUnderBlanket(se, stored)
	}
	for _, ino := range stored {
		if se.pins.has(ino) {
			t.scheduleNotice(inodeKey{se.Drive, ino})
			continue
		}
		t.unpin(inodeKey{se.Drive, ino}, se.ID)
		unpinned = append(unpinned, ino)
	}
	t.queueUnpin(se.ID, unpinned)
}
