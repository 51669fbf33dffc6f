package core

import (
	"slices"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// A snapshot must contain every change that has returned on any mount. So the leader stops
// granting write leases on the drive, and downgrades those that exist. When none is left, no
// mount buffers anything, and the snapshot is proposed. Writers go on synchronously meanwhile.
//
// A merge or rollback also stops granting read leases, and recalls those on what it changes, or all. It then closes the
// drive: reads, mutations and new sessions wait until its last entry is applied (rule S8).

// barrierBatch bounds the leases that a barrier recalls at a time.
const barrierBatch = 8192

// driveBarrier is the state of the barriers on one drive.
type driveBarrier struct {
	// withheld counts, by kind, the barriers during which no such lease is granted.
	withheld  [meta.LeaseWrite + 1]int
	recalling bool // one of them awaits recalls; the others wait for it
	// delays has how long untrusted sessions have taken for recalls since a barrier last held.
	delays map[*session]Time

	merge        uint64 // the merge that has closed the drive, or 0
	openedAt     Token  // reads up to this one may have seen a merge half applied
	waiting      []func()
	reservations []*reservation // of the merges that wait for programs
}

func (b *driveBarrier) isClosed() bool { return b.merge != 0 }

func (b *driveBarrier) isActive() bool { return b.withholds(meta.LeaseWrite) }

func (b *driveBarrier) withholds(kind meta.LeaseKind) bool {
	return b.isClosed() || b.withheld[meta.LeaseRead] > 0 || b.withheld[kind] > 0
}

// overlapped reports whether a merge may have been in progress during a read.
func (b *driveBarrier) overlapped(read Token) bool { return b.isClosed() || read <= b.openedAt }

// wait runs retry when the drive has opened, or a barrier's recalls are done.
func (b *driveBarrier) wait(retry func()) { b.waiting = append(b.waiting, retry) }

func (b *driveBarrier) wake(ready *readyQueue) {
	for _, retry := range b.waiting {
		ready.push(retry)
	}
	b.waiting = nil
}

// barrier requires that no session holds a lease of at least this kind on the drive.
type barrier struct {
	drive meta.DriveID
	kind  meta.LeaseKind
	only  *TouchSet // if set, read leases remain, but not on this
}

// barriersFor returns what must hold when an operation is proposed.
func barriersFor(op state.Internal) []barrier {
	d := state.Describe(op)
	all := []barrier{{drive: d.Flush, kind: meta.LeaseWrite}, {drive: d.Recall, kind: meta.LeaseRead}}
	return slices.DeleteFunc(all, func(b barrier) bool { return b.drive == 0 })
}

// BufferingDrives returns the drives whose mounts may hold changes that the state lacks. It returns nil unless this server leads.
func (s *Server) BufferingDrives() map[meta.DriveID]bool {
	if !s.leading {
		return nil
	}
	buffering := map[meta.DriveID]bool{}
	for id, d := range s.sessions.drives { // the order does not matter
		if d.leases.writers > 0 || d.reclaims.awaitsWriters() {
			buffering[id] = true
		}
	}
	return buffering
}

// barrierKeeper proposes the operations that need barriers.
type barrierKeeper struct {
	*env
	proposals *proposer
	sessions  *sessionTable
	collector *garbageCollector
	recalls   *recaller
	mutations *mutator
}

// submit proposes an operation once its barriers hold, which is at once if it has none.
func (k *barrierKeeper) submit(ev Submit) {
	op := ev.Op
	barriers, propose := barriersFor(op), k.proposals.delay(ev.Token, op)
	for i, b := range barriers {
		k.sessions.drive(b.drive).barrier.withheld[b.kind]++
		if b.kind == meta.LeaseRead && ev.Only != nil {
			barriers[i].only = new(*ev.Only)
		}
	}
	k.await(barriers, func() {
		if ev.First != nil {
			k.proposals.addInternal(ev.First)
		}
		propose()
		if begin, ok := op.(*state.BeginMerge); ok {
			k.close(begin)
		}
		if !state.Describe(op).UntilApplied {
			k.lift(op)
		}
	})
}

// proposalEnded is called when an operation has been applied, or its outcome is unknown.
func (k *barrierKeeper) proposalEnded(op state.Internal) {
	if state.Describe(op).UntilApplied {
		k.lift(op)
	}
}

func (k *barrierKeeper) lift(op state.Internal) {
	for _, b := range barriersFor(op) {
		d := k.sessions.drive(b.drive)
		d.barrier.withheld[b.kind]--
		k.forget(d)
	}
}

func (k *barrierKeeper) await(barriers []barrier, then func()) {
	retry := func() { k.await(barriers, then) }
	for _, b := range barriers {
		switch d := k.sessions.drive(b.drive); {
		case d.barrier.isClosed() || d.barrier.recalling:
			d.barrier.wait(retry)
		case d.reclaims.awaitsWriters() || b.kind == meta.LeaseRead && d.reclaims.awaitsAny():
			d.reclaims.wait(retry)
		case b.kind == meta.LeaseRead && b.only == nil && d.leases.holders > 0:
			d.barrier.wait(retry)
			k.recallInBatches(d, d.leasesOfKind(meta.LeaseRead))
		case d.leases.writers > 0:
			// Log records create inodes with write leases, so this may take several rounds.
			d.barrier.wait(retry)
			k.recallInBatches(d, d.leasesOfKind(meta.LeaseWrite))
		default:
			if targets := d.takeLeasesOn(b.only); len(targets) > 0 {
				k.recalls.recall(targets, retry)
				return
			}
			d.barrier.delays = nil
			continue
		}
		return
	}
	var drives []meta.DriveID
	for _, b := range barriers {
		drives = append(drives, b.drive)
	}
	if !k.mutations.awaitsLongAppends(drives, retry) {
		then()
	}
}

// takeLeasesOn returns the next batch of recalls for a set, and removes what they cover from the set.
// Nothing has to be recalled twice, because nothing is granted.
func (d *drive) takeLeasesOn(set *TouchSet) (targets []recallTarget) {
	if set == nil {
		return nil
	}
	add := func(ino meta.Ino, mode meta.RecallMode, names ...string) {
		for _, l := range d.leases.on(ino) {
			targets = append(targets, recallTarget{holder: l.holder, ino: ino, mode: mode, names: names})
		}
	}
	named := map[meta.Ino]bool{}
	for ; len(set.Names) > 0 && len(targets) < barrierBatch; set.Names = set.Names[1:] {
		n := set.Names[0]
		add(n.Dir, meta.RecallNames, n.Name)
		named[n.Dir] = true
	}
	for ; len(set.Dirs) > 0 && len(targets) < barrierBatch; set.Dirs = set.Dirs[1:] {
		if dir := set.Dirs[0]; !named[dir] {
			add(dir, meta.RecallAttr)
		}
	}
	for ; len(set.Inos) > 0 && len(targets) < barrierBatch; set.Inos = set.Inos[1:] {
		add(set.Inos[0], meta.RecallRelease)
	}
	return targets
}

// leasesOfKind returns the recalls that end all leases of at least this kind.
func (d *drive) leasesOfKind(kind meta.LeaseKind) (targets []recallTarget) {
	mode := meta.RecallRelease
	if kind == meta.LeaseWrite {
		mode = meta.RecallDowngrade
	}
	for _, se := range d.sessions {
		if kind == meta.LeaseWrite && se.leases.writes == 0 {
			continue
		}
		var inos []meta.Ino
		for ino, n := range se.leases.inodes { // sorted below
			if n.leaseOf(se).kind >= kind {
				inos = append(inos, ino)
			}
		}
		slices.Sort(inos)
		for _, ino := range inos {
			targets = append(targets, recallTarget{holder: se, ino: ino, mode: mode})
		}
	}
	return targets
}

func (k *barrierKeeper) recallInBatches(d *drive, targets []recallTarget) {
	var batch []recallTarget
	for ; len(targets) > 0 && len(batch) < barrierBatch; targets = targets[1:] {
		if t := targets[0]; t.holder.leaseKind(t.ino) > leaseAfter(t.mode) {
			batch = append(batch, t)
		}
	}
	d.barrier.recalling = len(batch) > 0
	if !d.barrier.recalling {
		d.barrier.wake(&k.ready)
	}
	start, holders := k.now, 0
	for len(batch) > 0 {
		own := ofFirstHolder(batch)
		batch, holders = batch[len(own):], holders+1
		k.recalls.recall(own, func() {
			k.countDelay(own[0].holder, k.now-start)
			if holders--; holders == 0 {
				k.recallInBatches(d, targets)
			}
		})
	}
}

// countDelay ends an untrusted session that keeps a barrier from holding by creating inodes.
func (k *barrierKeeper) countDelay(se *session, took Time) {
	b := &se.drive.barrier
	if !se.untrusted || se.closing {
		return
	}
	if b.delays == nil {
		b.delays = map[*session]Time{}
	}
	if b.delays[se] += took; b.delays[se] >= maxRecallTTLs*k.cfg.TTL {
		k.sessions.evict(se, "it has not given up its leases for a snapshot, merge or quota")
	}
}

// recallCreated downgrades the inodes that records create during a barrier, so that their
// last changes share a commit with those records.
func (k *barrierKeeper) recallCreated(se *session, records []meta.LogRecord) {
	if !se.drive.barrier.recalling {
		return
	}
	var targets []recallTarget
	for _, r := range records {
		if create, ok := r.Op.(*meta.Make); ok && se.leaseKind(create.Ino) == meta.LeaseWrite {
			targets = append(targets, recallTarget{holder: se, ino: create.Ino, mode: meta.RecallDowngrade})
		}
	}
	k.recalls.recallWithoutWaiting(targets)
}

func (k *barrierKeeper) close(m *state.BeginMerge) { k.sessions.drive(m.Drive).barrier.merge = m.ID }

// open is called when a merge has ended, or could not begin.
func (k *barrierKeeper) open(id meta.DriveID, merge uint64) {
	d := k.sessions.drives[id]
	if d == nil || d.barrier.merge != merge {
		return
	}
	d.barrier.merge, d.barrier.openedAt = 0, k.tokens.last
	d.changes.recordAll()
	d.barrier.wake(&k.ready)
	k.collector.orphans.scanNeeded = true
	k.collector.schedule()
	k.forget(d)
}

// proposalFailed keeps a drive from staying closed for a merge that the state does not have.
// AdvanceMerge is harmless for one that has ended or never began, and tells which it is.
func (k *barrierKeeper) proposalFailed(op state.Internal) {
	k.proposalEnded(op)
	switch op := op.(type) {
	case *state.BeginMerge:
		k.proposals.addInternal(&state.AdvanceMerge{Drive: op.Drive, ID: op.ID})
	case *state.AdvanceMerge:
		k.proposals.addInternal(op)
	}
}

// forget discards the state of a drive that only a barrier has used.
func (k *barrierKeeper) forget(d *drive) {
	if !d.usesLeases {
		k.sessions.forgetDriveIfUnused(d.id)
	}
}
