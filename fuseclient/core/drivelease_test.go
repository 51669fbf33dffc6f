package core

import (
	"slices"
	"testing"

	"agentdrive/metaserver/meta"
)

// withDriveLease returns a client that has read the files 10 and 11, and got the drive lease with file 12.
func withDriveLease(t *testing.T) *harness {
	h := withCredit(t)
	h.step(ClusterVersion{meta.ClusterV5})
	one(h, frames[*meta.Upgraded](h), "declarations")
	h.hold(meta.LeaseRead, regular(10, 5, 1))
	h.hold(meta.LeaseRead, regular(11, 5, 1))
	h.acquireWithDrive(12)
	return h
}

func chmod(ino meta.Ino) *meta.SetAttr {
	return &meta.SetAttr{Ino: ino, Set: meta.SetMode, Mode: 0o600}
}

// acquireWithDrive changes a file, whose Acquire must be sent and also gets the drive lease.
func (h *harness) acquireWithDrive(ino meta.Ino) {
	h.t.Helper()
	id := h.request(chmod(ino))
	h.replyWithGrants(h.op().ID, &meta.AcquireResult{Attrs: []meta.Attr{regular(ino, 5, 1)}}, writeGrants(ino, meta.WholeDrive))
	h.wantResult(id)
}

func TestDriveLeaseUpgradesAndReports(t *testing.T) {
	h := withDriveLease(t)
	h.wantResult(h.request(chmod(10)))
	h.frame(&meta.Recall{ID: 1, Items: []meta.RecallItem{{Ino: meta.WholeDrive, Mode: meta.RecallRelease}}})
	if got := one(h, frames[*meta.Upgraded](h), "reports").Inos; !slices.Equal(got, []meta.Ino{10}) {
		t.Errorf("reports %v, want only the upgraded inode 10", got)
	}
	h.completeInval()
	one(h, frames[*meta.Ack](h), "acknowledgements")

	h.wantResult(h.request(chmod(10))) // its write lease stays
	h.acquireWithDrive(11)
}

func TestDriveLeaseEndsWithItsStream(t *testing.T) {
	h := withDriveLease(t)
	h.wantResult(h.request(WriteFile{Ino: 10, Data: []byte("buffered")}))
	h.reconnect()
	want := []meta.Grant{{Ino: 10, Kind: meta.LeaseWrite}, {Ino: 11, Kind: meta.LeaseRead}, {Ino: 12, Kind: meta.LeaseWrite}}
	if got := one(h, frames[*meta.Reclaim](h), "Reclaim frames").Leases; !slices.Equal(got, want) {
		t.Errorf("claims %v, want %v", got, want)
	}
	h.acquireWithDrive(11)
}
