//go:build linux

package kernel

import (
	"maps"
	"time"
)

// When a lookup finds a directory under a new parent, the kernel moves the directory's entry. It only tries the locks for that:
// the old parent's, and the lock of all renames. If either is taken, the kernel restarts the system call once, and then returns ESTALE.
//
// A replayed call takes those locks too, and the lookup cannot wait for the replay, because the lookup holds the new parent's lock.
// So the replay may fail a call's first attempt, and is kept away from the second: the restarted call waits for the end of the
// current event in its permission check of the new parent, and the next event waits for the end of the call.

// movingCall is a system call whose lookup has found a directory in a new place.
type movingCall struct {
	call systemCall
	at   coarseTime
}

// noteMove is called before the reply to such a lookup.
func (o *eventOrder) noteMove(thread caller, call systemCall, newParent uint64) {
	if o == nil {
		return
	}
	o.mu.Lock()
	maps.DeleteFunc(o.movers, func(_ caller, m movingCall) bool { return !m.at.within(applyTime) })
	o.movers[thread] = movingCall{call, coarseNow()}
	check, found := o.checks[uint32(thread)]
	mayRestart := o.raising != nil && (!found || check.until != nil) // a call that is to wait for a round has had its restart
	if mayRestart {
		o.checks[uint32(thread)] = dirCheck{dir: newParent, since: coarseNow(), until: o.raising}
		o.awaited.Store(int32(len(o.checks)))
	}
	o.mu.Unlock()
	if mayRestart {
		o.c.invalAttrs(o.c.ino(newParent))
	}
}

// beginEvent waits for the moving calls, for at most applyTime.
func (o *eventOrder) beginEvent() (end func()) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for deadline := time.Now().Add(applyTime); len(o.movers) > 0 && time.Now().Before(deadline); {
		movers := o.movers
		o.movers = map[caller]movingCall{}
		o.mu.Unlock()
		for thread, m := range movers {
			thread.awaitWhile(func() bool { return !o.isWaiting(uint32(thread)) && thread.mayBeIn(m.call) }, deadline)
		}
		o.mu.Lock()
	}
	o.raising = make(eventEnd)
	return o.endEvent
}

func (o *eventOrder) endEvent() {
	o.mu.Lock()
	defer o.mu.Unlock()
	maps.DeleteFunc(o.checks, func(_ uint32, check dirCheck) bool { return check.until != nil })
	o.awaited.Store(int32(len(o.checks)))
	close(o.raising)
	o.raising = nil
}

// await has a time limit, because the thread may not have been restarted. rmdir(2), for example, checks the
// parent's permissions after its lookup, and holds a lock that the replay may need.
func (e eventEnd) await(cancel <-chan struct{}) {
	select {
	case <-e:
	case <-cancel:
	case <-time.After(applyTime):
	}
}
