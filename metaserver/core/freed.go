package core

import (
	"cmp"
	"maps"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// A deleted file still counts against the quota while its unlink is in another
// session's log, or while a kernel has its inode cached. So an operation that fails
// for the quota is put off until those logs have arrived and those kernels have had a
// moment to let go. Only a file that is really open keeps its space.

// awaitFreed replaces errs.Quota by errs.Again while deletes may still make room.
// The operation had no effect either way, and the client repeats it under a new id.
func (s *Server) awaitFreed(se *session, op meta.Op, o meta.Outcome) meta.Outcome {
	full := o.Err != nil && o.Err.Kind == errs.Quota
	if !full && (len(se.overQuota) == 0 || o.Err != nil && o.Err.Kind == errs.Again) {
		return o
	}
	key := retryKey(op)
	if full && s.mayFree(se, key) {
		return meta.Failed(errs.E("session.op", errs.Again, "the drive is full, deletes may be pending", nil))
	}
	delete(se.overQuota, key)
	return o
}

// retryKey identifies an operation across its attempts.
func retryKey(op meta.Op) gateKey {
	switch set := namedIn(op); {
	case len(set.Names) > 0:
		return gateKey{set.Names[0].Dir, set.Names[0].Name}
	case len(set.Inos) > 0:
		return gateKey{ino: set.Inos[0]}
	}
	return gateKey{}
}

// mayFree reports whether another attempt could find room.
func (s *Server) mayFree(se *session, key gateKey) bool {
	maps.DeleteFunc(se.overQuota, func(_ gateKey, first Time) bool { return s.now-first > 2*s.cfg.TTL })
	orphans := s.pinnedOrphans(se.Drive)
	freeing := s.hurryOrphans(orphans) || s.unpinning(se.Drive)
	if first, repeated := se.overQuota[key]; repeated {
		return freeing && s.now-first < 2*s.within()
	}
	se.overQuota[key] = s.now
	return s.wantDeletes(se, orphans) || freeing
}

// pinnedOrphans lists the orphans of a drive that sessions keep alive, ascending.
func (s *Server) pinnedOrphans(d meta.DriveID) (list []orphanKey) {
	for k := range s.orphans.pins {
		if k.drive == d {
			list = append(list, k)
		}
	}
	slices.SortFunc(list, func(a, b orphanKey) int { return cmp.Compare(a.ino, b.ino) })
	return list
}

// hurryOrphans has kernels told of the orphans at once. It reports whether any was told
// so recently that it may still be given back.
func (s *Server) hurryOrphans(orphans []orphanKey) (waiting bool) {
	var now []lingering
	for _, k := range orphans {
		last := s.orphans.names[k]
		if last.awaited == 0 {
			last.awaited = s.now + s.within()
			s.orphans.names[k] = last
			now = append(now, lingering{k, s.now})
		}
		waiting = waiting || s.now < last.awaited
	}
	s.orphans.linger = slices.Insert(s.orphans.linger, 0, now...)
	return waiting
}

// unpinning reports whether orphans of a drive were given back and are on their way
// through the log.
func (s *Server) unpinning(d meta.DriveID) bool {
	unpins := func(q queued) bool {
		op, ok := q.item.Internal.(*state.UnpinOrphans)
		return ok && s.sessions[op.Session] != nil && s.sessions[op.Session].Drive == d
	}
	for _, batch := range s.inFlight { // order does not matter
		if slices.ContainsFunc(batch, unpins) {
			return true
		}
	}
	return slices.ContainsFunc(s.queue, unpins)
}

// wantDeletes makes the other sessions send their logs and the pins that they no longer
// need, and reports whether there are any to ask. Operations that need room are put
// off until they have answered: see promises.reserved.
func (s *Server) wantDeletes(asker *session, orphans []orphanKey) (asked bool) {
	pinning := map[meta.SessionID]bool{}
	for _, k := range orphans {
		for _, id := range s.orphans.pins[k] {
			pinning[id] = true
		}
	}
	for _, se := range asker.drive.sessions {
		if se != asker && se.Leases && se.stream != nil && (se.writes > 0 || pinning[se.ID]) {
			se.oweRoom()
			asked = true
		}
	}
	if asked {
		s.wantRoom(asker.drive)
	}
	return asked
}
