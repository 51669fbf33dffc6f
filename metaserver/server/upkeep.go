package server

import (
	"context"
	"sync/atomic"

	"agentdrive/internal/clock"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/internal/usage"
	"agentdrive/metaserver/meta"
)

const (
	// usageRest is how many times the duration of a measurement passes before the next.
	usageRest = 50
	// maxOperations bounds the operations, and the failing jobs, in a group's reply.
	maxOperations = 1000
)

// usageMeter measures what the snapshots and forks of a group keep, which is too slow for each status.
type usageMeter struct {
	group stateMachine
	clock clock.Clock
	last  atomic.Pointer[map[meta.DriveID]*usage.Family]

	measured  uint64 // index of the state
	notBefore int64  // monotonic time
}

func (m *usageMeter) pass(ctx context.Context) error {
	began := m.clock.Mono()
	return m.group.viewAt(func(v kv.View, applied uint64) error {
		if applied == m.measured || began < m.notBefore {
			return nil
		}
		drives, err := usage.OfAll(snapshot.Cancelable(ctx, v))
		if err != nil {
			return err
		}
		m.last.Store(&drives)
		m.measured, m.notBefore = applied, began+usageRest*(m.clock.Mono()-began)
		return nil
	})
}

// familyOf returns the last measurement of a drive's family, or nil.
func (m *usageMeter) familyOf(id meta.DriveID) *usage.Family {
	if measured := m.last.Load(); measured != nil {
		return (*measured)[id]
	}
	return nil
}

// describe adds the last measurement to a list of drives.
func (m *usageMeter) describe(drives []meta.DriveUse) {
	for i, d := range drives {
		if family := m.familyOf(d.ID); family != nil {
			drives[i].Space = new(family.Drives[d.ID])
		}
	}
}
