package core

import (
	"slices"
	"testing"

	"agentdrive/metaserver/meta"
)

// underBlanket returns a client that has looked up the file 10 under the blanket lease.
func underBlanket(t *testing.T) *harness {
	h := withLeases(t)
	h.frame(&meta.Blanket{})
	h.lookup(1, "f", regular(10, 5, 1), readGrants(1, 10))
	return h
}

func TestBlanketLeaseKeepsAnIdleCacheWithoutClaims(t *testing.T) {
	h := underBlanket(t)
	h.idleFor(2 * idleTimeout)
	h.reconnect()
	claims := one(h, frames[*meta.Reclaim](h), "Reclaim frames")
	if want := readGrants(meta.EveryInode); !slices.Equal(claims.Leases, want) || len(claims.Pins) > 0 {
		t.Errorf("claims %+v", claims)
	}
	h.wantResult(h.request(&meta.Lookup{Parent: 1, Name: "f"}))
}

func TestNewBlanketLeaseReconnectsOnceWhenIdle(t *testing.T) {
	h := underBlanket(t)
	h.request(&meta.GetAttr{Ino: 11})
	h.frame(&meta.Renewed{})
	if len(take[Disconnect](h)) > 0 {
		t.Fatal("the client interrupted a request")
	}
	h.reply(h.op().ID, attrOf(11, 0, 1))
	h.frame(&meta.Renewed{})
	one(h, take[Disconnect](h), "disconnects")
	h.streamUp()
	h.welcome(77)
	h.frame(&meta.Blanket{})
	h.frame(&meta.Renewed{})
	if len(take[Disconnect](h)) > 0 {
		t.Error("the client reconnected again")
	}
}

func TestRecallOfTheBlanketLeaseListsEverything(t *testing.T) {
	h := underBlanket(t)
	h.frame(&meta.Recall{ID: 1, Items: []meta.RecallItem{{Ino: meta.EveryInode, Mode: meta.RecallRelease}}})
	one(h, take[Disconnect](h), "disconnects")
	h.streamUp()
	h.welcome(77)
	claims := one(h, frames[*meta.Reclaim](h), "Reclaim frames")
	if !slices.Equal(claims.Leases, readGrants(1, 10)) || !slices.Equal(claims.Pins, []meta.Pin{{Ino: 10, Count: 1}}) {
		t.Errorf("claims %+v", claims)
	}
}

func TestBlanketHolderSaysWhatItPins(t *testing.T) {
	h := underBlanket(t)
	h.frame(&meta.AskUse{ID: 1 | meta.AskPinned, Files: []meta.Ino{10, 11}})
	for _, inval := range take[Invalidate](h) {
		h.step(Invalidated{Token: inval.Token})
	}
	if uses := one(h, take[ReportUse](h), "reports").Report.Uses; len(uses) != 1 || uses[0].Ino != 10 {
		t.Errorf("uses %+v", uses)
	}
}

// A scan of the host's processes follows each Moved.
func TestReconnectionReportsMovesOnlyForUnleasedDirectories(t *testing.T) {
	h := withLeases(t)
	h.step(ClusterVersion{meta.MaxClusterVersion})
	directory := func(ino meta.Ino) meta.Attr { return meta.Attr{Ino: ino, Mode: meta.ModeDir | 0o755, Nlink: 2} }
	h.lookup(1, "leased", directory(10), readGrants(10))
	h.lookup(1, "file", regular(11, 5, 1), nil)
	h.reconnect()
	if n := len(take[Moved](h)); n > 0 {
		t.Errorf("%d reports, although no directory can have moved", n)
	}
	h.lookup(1, "unleased", directory(12), nil)
	h.reconnect()
	one(h, take[Moved](h), "reports")
}
